import java.io.File;
import java.util.concurrent.locks.LockSupport;
import net.openhft.chronicle.bytes.Bytes;
import net.openhft.chronicle.queue.ChronicleQueue;
import net.openhft.chronicle.queue.ExcerptAppender;
import net.openhft.chronicle.queue.ExcerptTailer;
import net.openhft.chronicle.queue.impl.single.SingleChronicleQueue;
import net.openhft.chronicle.wire.DocumentContext;

/** Chronicle Queue, optionally with a thread that touches pages ahead of the sender. It never syncs. */
final class Chronicle implements Peer {
    static final long TOUCH_INTERVAL_NS = 10_000_000;
    final SingleChronicleQueue queue;
    final ExcerptAppender appender;
    final ExcerptTailer tailer;
    final byte[] padding = new byte[BYTES - 16];
    final Thread toucher = new Thread(this::touchAhead, "pretoucher");
    volatile boolean isClosing;

    Chronicle(File files, boolean pretouches) {
        // A large block keeps the mapping of the next one out of the run.
        queue = ChronicleQueue.singleBuilder(files).blockSize(1L << 30).build();
        appender = queue.acquireAppender();
        tailer = queue.createTailer();
        if (pretouches) toucher.start();
    }

    void touchAhead() {
        ExcerptAppender own = queue.acquireAppender();
        while (!isClosing) {
            own.pretouch();
            LockSupport.parkNanos(TOUCH_INTERVAL_NS);
        }
    }

    @Override
    public void send(long number, long dueNs) {
        try (DocumentContext document = appender.writingDocument()) {
            document.wire().bytes().writeLong(number).writeLong(dueNs).write(padding);
        }
    }

    @Override
    public void poll() {
        try (DocumentContext document = tailer.readingDocument()) {
            if (!document.isPresent()) return;
            Bytes<?> bytes = document.wire().bytes();
            Sink.INSTANCE.accept(bytes.readRemaining(), bytes.readLong(), bytes.readLong());
        }
    }

    @Override
    public void close() throws InterruptedException {
        isClosing = true;
        toucher.join();
        queue.close();
    }
}
