import java.io.File;
import java.lang.management.ManagementFactory;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.agrona.IoUtil;

/**
 * Runs one round of one peer for src/jvm.rs, with its files in the current directory.
 *
 * <p>The arguments are PEER SHARED_MEMORY_DIR WARM_UP_NS PACED_NS STREAM_NS. The output is one line: p50, p99, p99.9,
 * p99.99 and the maximum in nanoseconds, the stream's messages per second, the garbage collections and the
 * milliseconds of compiling during the paced messages, and the nanoseconds of the process's CPU time for a paced
 * message and for one of the stream.
 */
final class Main {
    static final long INTERVAL_NS = 10_000;
    static final long OVERTIME_NS = 120_000_000_000L;
    static final int WARM_ROUNDS_MIN = 4, WARM_ROUNDS_MAX = 20;
    static final Sink SINK = Sink.INSTANCE;

    static Peer open(String name, File files, File shm, long idleNs) throws InterruptedException {
        return switch (name) {
            case "aeron" -> new AeronIpc(files, shm, false, idleNs);
            case "archive" -> new AeronIpc(files, shm, true, idleNs);
            case "chronicle" -> new Chronicle(files, false);
            case "chronicle_pretouch" -> new Chronicle(files, true);
            default -> throw new IllegalArgumentException("no peer is named " + name);
        };
    }

    static void receiveAll(Peer peer, long count) {
        while (SINK.count < count) {
            long before = SINK.count;
            peer.poll();
            if (SINK.count == before) Thread.onSpinWait();
        }
    }

    static void sendPaced(Peer peer, long count, long startNs) {
        for (long number = 0; number < count; number++) {
            long dueNs = startNs + number * INTERVAL_NS;
            while (System.nanoTime() - dueNs < 0) Thread.onSpinWait();
            peer.send(number, dueNs);
        }
    }

    static void sendStream(Peer peer, long count) {
        for (long number = 0; number < count; number++) peer.send(number, 0);
    }

    /** Returns the messages per second, until all were received and, for an archive, recorded. */
    static double round(Peer peer, long count, boolean isPaced) throws InterruptedException {
        SINK.count = 0;
        Thread receiver = new Thread(() -> receiveAll(peer, count), "receiver");
        receiver.start();
        long startNs = System.nanoTime();
        if (isPaced) sendPaced(peer, count, startNs);
        else sendStream(peer, count);
        receiver.join();
        peer.flush();
        return count * 1e9 / (System.nanoTime() - startNs);
    }

    /** Repeats a round until the compiler is quiet, with pauses that leave it a CPU. Returns the best rate. */
    static double warmUp(Peer peer, long count, boolean isPaced) throws InterruptedException {
        double best = 0;
        for (int i = 0, quiet = 0; i < WARM_ROUNDS_MAX && (i < WARM_ROUNDS_MIN || quiet < 2); i++) {
            long beforeMs = compileMs();
            best = Math.max(best, round(peer, count, isPaced));
            Thread.sleep(100);
            quiet = compileMs() - beforeMs <= 5 ? quiet + 1 : 0;
        }
        return best;
    }

    static long collections() {
        long count = 0;
        for (var collector : ManagementFactory.getGarbageCollectorMXBeans()) count += collector.getCollectionCount();
        return count;
    }

    static long compileMs() {
        return ManagementFactory.getCompilationMXBean().getTotalCompilationTime();
    }

    static long cpuNs() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> Peer.fail(error));
        File shm = new File(args[1]), firstFiles = new File("first");
        long warmUpNs = Long.parseLong(args[2]), pacedNs = Long.parseLong(args[3]), streamNs = Long.parseLong(args[4]);
        CompletableFuture.delayedExecutor(2 * (pacedNs + streamNs) + OVERTIME_NS, TimeUnit.NANOSECONDS)
            .execute(() -> Peer.fail(new TimeoutException("a message did not arrive")));
        int untimed = Math.toIntExact(warmUpNs / INTERVAL_NS), timed = Math.toIntExact(pacedNs / INTERVAL_NS);
        int burst = 100_000;
        long[] latencies = new long[Math.max(untimed + timed, burst)];
        SINK.latencies = latencies;

        // Bursts on a queue that is then deleted show the compiler the rare paths: a new term or index, a full window.
        // Aeron's own threads hardly sleep here, or their loops would only get hot in the timed round.
        Peer first = open(args[0], firstFiles, shm, 1_000);
        for (int i = 0; i < 10; i++) round(first, burst, false);
        warmUp(first, burst, false);
        first.close();
        IoUtil.delete(firstFiles, false);

        Peer peer = open(args[0], new File("second"), shm, 1_000_000);
        // The first call loads classes, which must not happen just before the timed round.
        collections();
        cpuNs();
        System.gc();
        warmUp(peer, burst / 5, true);
        long collections = collections(), compileMs = compileMs(), cpuNs = cpuNs();
        round(peer, untimed + timed, true);
        cpuNs = (cpuNs() - cpuNs) / (untimed + timed);
        collections = collections() - collections;
        compileMs = compileMs() - compileMs;

        SINK.latencies = null;
        long streamed = (long) (warmUp(peer, 2 * burst, false) * streamNs / 1e9), streamCpuNs = cpuNs();
        double perSecond = round(peer, streamed, false);
        streamCpuNs = (cpuNs() - streamCpuNs) / streamed;
        peer.close();

        Arrays.sort(latencies, untimed, untimed + timed);
        for (double quantile : new double[] {0.5, 0.99, 0.999, 0.9999, 1}) {
            System.out.print(latencies[untimed + (int) Math.ceil(quantile * timed) - 1] + " ");
        }
        System.out.println(Math.round(perSecond) + " " + collections + " " + compileMs + " " + cpuNs + " " + streamCpuNs);
    }
}
