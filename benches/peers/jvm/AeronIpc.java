import io.aeron.Aeron;
import io.aeron.ExclusivePublication;
import io.aeron.Image;
import io.aeron.Publication;
import io.aeron.Subscription;
import io.aeron.archive.Archive;
import io.aeron.archive.ArchiveThreadingMode;
import io.aeron.archive.client.AeronArchive;
import io.aeron.archive.codecs.SourceLocation;
import io.aeron.archive.status.RecordingPos;
import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import io.aeron.logbuffer.FragmentHandler;
import java.io.File;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.concurrent.locks.LockSupport;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.SleepingIdleStrategy;
import org.agrona.concurrent.UnsafeBuffer;

/** Aeron's IPC with an embedded driver, optionally recorded by an archive that never syncs. */
final class AeronIpc implements Peer {
    static final String CHANNEL = "aeron:ipc", CONTROL = "aeron:ipc?term-length=64k";
    static final int STREAM = 1001;
    final ArrayDeque<AutoCloseable> opened = new ArrayDeque<>();
    final UnsafeBuffer message = new UnsafeBuffer(ByteBuffer.allocateDirect(3 * BYTES), BYTES, BYTES);
    final FragmentHandler handler =
        (from, at, length, header) -> Sink.INSTANCE.accept(length, from.getLong(at), from.getLong(at + 8));
    final Aeron aeron;
    final ExclusivePublication publication;
    final Image image;
    int recordedCounter = -1;

    <T extends AutoCloseable> T keep(T part) {
        opened.push(part);
        return part;
    }

    /** The sender and the receiver occupy two CPUs, so the other threads sleep for idleNs when they have no work. */
    AeronIpc(File files, File shm, boolean records, long idleNs) throws InterruptedException {
        IdleStrategy idle = new SleepingIdleStrategy(idleNs);
        String dir = new File(shm, "driver").getPath();
        keep(MediaDriver.launch(new MediaDriver.Context().aeronDirectoryName(dir).errorHandler(Peer::fail)
            .threadingMode(ThreadingMode.SHARED).sharedIdleStrategy(idle)
            .termBufferSparseFile(false).dirDeleteOnShutdown(true)));
        aeron = keep(Aeron.connect(new Aeron.Context().aeronDirectoryName(dir).errorHandler(Peer::fail)
            .preTouchMappedMemory(true)));
        Subscription subscription = aeron.addSubscription(CHANNEL, STREAM);
        publication = aeron.addExclusivePublication(CHANNEL, STREAM);
        while (subscription.hasNoImages() || !publication.isConnected()) Thread.sleep(1);
        image = subscription.imageAtIndex(0);
        if (!records) return;

        // The replication channel is required, and never opened.
        keep(Archive.launch(new Archive.Context().aeronDirectoryName(dir).errorHandler(Peer::fail)
            .archiveDir(files).fileSyncLevel(0).catalogFileSyncLevel(0)
            .threadingMode(ArchiveThreadingMode.SHARED).idleStrategySupplier(() -> idle)
            .controlChannelEnabled(false).localControlChannel(CONTROL).recordingEventsEnabled(false)
            .archiveClientContext(new AeronArchive.Context().controlResponseChannel(CONTROL))
            .replicationChannel("aeron:udp?endpoint=127.0.0.1:0")));
        try (AeronArchive client = AeronArchive.connect(new AeronArchive.Context().aeron(aeron)
            .controlRequestChannel(CONTROL).controlResponseChannel(CONTROL))) {
            client.startRecording(CHANNEL, STREAM, SourceLocation.LOCAL);
            while (recordedCounter < 0) {
                Thread.sleep(1);
                recordedCounter = RecordingPos.findCounterIdBySession(
                    aeron.countersReader(), publication.sessionId(), client.archiveId());
            }
        }
    }

    @Override
    public void send(long number, long dueNs) {
        message.putLong(0, number);
        message.putLong(8, dueNs);
        for (long result; (result = publication.offer(message, 0, BYTES)) < 0; ) {
            // Only the driver can widen the window, and it needs a CPU for that.
            if (result == Publication.BACK_PRESSURED) Thread.yield();
            else if (result != Publication.ADMIN_ACTION) throw new IllegalStateException("offer returned " + result);
        }
    }

    @Override
    public void poll() {
        image.poll(handler, 256);
    }

    @Override
    public void flush() {
        while (recordedCounter >= 0 && aeron.countersReader().getCounterValue(recordedCounter) < publication.position()) {
            LockSupport.parkNanos(50_000);
        }
    }

    @Override
    public void close() throws Exception {
        for (AutoCloseable part : opened) part.close();
    }
}
