/** The receiver's state. The padding keeps it off the cache lines of the sender's objects. */
final class Sink {
    static final Sink INSTANCE = new Sink();

    long a0, a1, a2, a3, a4, a5, a6, a7, count, b0, b1, b2, b3, b4, b5, b6, b7;
    long[] latencies;

    void accept(long length, long number, long dueNs) {
        if (length != Peer.BYTES || number != count) {
            throw new IllegalStateException("expected message " + count + ", got " + number + " of " + length + " B");
        }
        if (latencies != null) latencies[(int) number] = System.nanoTime() - dueNs;
        count++;
    }
}
