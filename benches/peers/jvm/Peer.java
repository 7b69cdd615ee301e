/** A queue between two threads. A message is its number, its due time and padding. */
interface Peer {
    int BYTES = 128;

    void send(long number, long dueNs);

    /** Passes any waiting messages to the {@link Sink}. */
    void poll();

    /** Waits until everything sent is in a file, if the peer keeps one. */
    default void flush() {}

    void close() throws Exception;

    /** Ends the process, because the other threads would spin forever. */
    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
