import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;

/**
 * Sends and consumes while its server is killed and started again, then checks that all is there: once, and in order.
 *
 * <p>Usage: Survives SERVICE_URL TOPIC MESSAGES
 */
final class Survives {
    public static void main(String[] args) {
        try {
            run(args[0], args[1], Integer.parseInt(args[2]));
        } catch (Throwable error) {
            error.printStackTrace();
            System.out.println("FAIL " + error);
            System.exit(1);
        }
        System.exit(0);
    }

    private static void run(String url, String topic, int count) throws Exception {
        PulsarClient client = PulsarClient.builder().serviceUrl(url).maxBackoffInterval(500, TimeUnit.MILLISECONDS).build();
        Fixture it = new Fixture(client, url, null, 0, topic);
        it.consumer(SubscriptionType.Exclusive).subscriptionName("afterwards").subscribe().close();
        var live = it.consumer(SubscriptionType.Exclusive).subscribe();
        var consumed = Executors.newSingleThreadExecutor().submit(() -> consume(live, count));

        var producer = it.producer().producerName("p").sendTimeout(0, TimeUnit.SECONDS)
                .blockIfQueueFull(true).maxPendingMessages(1_000).create();
        AtomicInteger receipts = new AtomicInteger();
        var sends = Check.range(0, count).stream().map(number -> producer.sendAsync(number).thenRun(() -> {
            if (receipts.incrementAndGet() % 1_000 == 0) {
                System.out.println(receipts + " receipts");
            }
        }));
        sends.toList().forEach(CompletableFuture::join);
        consumed.get();
        // The input ends after the last kill.
        System.in.readAllBytes();

        var afterwards = it.consumer(SubscriptionType.Exclusive).subscriptionName("afterwards").subscribe();
        Message<Integer> last = null;
        for (int number = 0; number < count; number++) {
            last = Check.receive(afterwards);
            Check.equal(last.getValue(), number);
        }
        Check.equal(afterwards.getLastMessageIds().get(0).compareTo(last.getMessageId()), 0);
        System.out.println("ok   " + count + " messages receipted and consumed, all there once and in order");
    }

    /** A message may come again after a kill, but none is skipped. */
    private static Void consume(Consumer<Integer> consumer, int count) throws Exception {
        for (int next = 0; next < count; ) {
            Message<Integer> message = Check.receive(consumer);
            int number = message.getValue();
            Check.that(number <= next, "got " + number + " in place of " + next);
            next = Math.max(next, number + 1);
            consumer.acknowledgeAsync(message);
        }
        return null;
    }
}
