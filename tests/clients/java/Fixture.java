import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.ConsumerBuilder;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.ProducerBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.SubscriptionType;

/** A server, a client, and a topic that belongs to one scenario. Its messages are numbers. */
record Fixture(PulsarClient client, String url, String adminUrl, int shards, String topic) {
    Fixture with(String otherTopic) {
        return new Fixture(client, url, adminUrl, shards, otherTopic);
    }

    Fixture with(PulsarClient otherClient) {
        return new Fixture(otherClient, url, adminUrl, shards, topic);
    }

    String fullName() {
        return "persistent://public/default/" + topic;
    }

    ProducerBuilder<Integer> producer() {
        return client.newProducer(Schema.INT32).topic(topic).enableBatching(false);
    }

    /** Sends a batch for every `size` messages, and at a flush. */
    ProducerBuilder<Integer> batchingProducer(int size) {
        return producer().enableBatching(true).batchingMaxMessages(size).batchingMaxPublishDelay(1, TimeUnit.HOURS);
    }

    ConsumerBuilder<Integer> consumer(SubscriptionType type) {
        return consumer(Schema.INT32, type).topic(topic);
    }

    /** Has no topic yet. Each ack returns once the server has confirmed it. */
    <T> ConsumerBuilder<T> consumer(Schema<T> schema, SubscriptionType type) {
        return client.newConsumer(schema).subscriptionName("s").subscriptionType(type)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest)
                .acknowledgmentGroupTime(0, TimeUnit.SECONDS).isAckReceiptEnabled(true);
    }

    /** Sends the numbers from `from` up to `to`, with ten different keys. */
    static List<MessageId> send(Producer<Integer> producer, int from, int to) throws Exception {
        List<CompletableFuture<MessageId>> ids = Check.range(from, to).stream()
                .map(number -> producer.newMessage().key("k" + number % 10).value(number).sendAsync()).toList();
        producer.flush();
        return ids.stream().map(CompletableFuture::join).toList();
    }

    /** Receives and acks messages. */
    static List<Integer> take(Consumer<Integer> consumer, int count) throws Exception {
        List<Message<Integer>> messages = new ArrayList<>();
        while (messages.size() < count) {
            messages.add(Check.receive(consumer));
        }
        messages.stream().map(consumer::acknowledgeAsync).toList().forEach(CompletableFuture::join);
        return messages.stream().map(Message::getValue).toList();
    }

    /** Calls the admin API below the topic's path, with the headers of Pulsar's admin client. */
    JsonNode admin(String method, String path, String body) throws Exception {
        URI uri = URI.create(adminUrl + "/admin/v2/persistent/public/default/" + topic + path);
        HttpURLConnection request = (HttpURLConnection) uri.toURL().openConnection();
        request.setRequestMethod(method);
        request.setRequestProperty("Accept", "application/json");
        request.setRequestProperty("User-Agent", "Pulsar-Java-v4.2.4");
        if (!body.isEmpty()) {
            request.setDoOutput(true);
            request.setRequestProperty("Content-Type", "application/json");
            request.getOutputStream().write(body.getBytes(StandardCharsets.UTF_8));
        }
        return new ObjectMapper().readTree(request.getInputStream());
    }

    JsonNode stats() throws Exception {
        return admin("GET", "/stats", "");
    }

    long backlog() throws Exception {
        return stats().requiredAt("/subscriptions/s/msgBacklog").asLong();
    }
}
