import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;

/** Batches, large messages, metadata and schemas. */
final class Messages {
    static final Map<String, Main.Scenario> ALL = Map.of(
            "batches", Messages::batches,
            "batch_index_acks", Messages::batchIndexAcks,
            "chunks", Messages::chunks,
            "size_limit", Messages::sizeLimit,
            "metadata", Messages::metadata,
            "deduplication", Messages::deduplication,
            "partly_duplicate", Messages::partlyDuplicate,
            "schemas", Messages::schemas);

    private static final int MESSAGE_BYTES_MAX = 5 << 20;

    static void batches(Fixture it) throws Exception {
        try (var consumer = it.consumer(SubscriptionType.Shared).receiverQueueSize(7).subscribe()) {
            for (CompressionType compression : CompressionType.values()) {
                try (var producer = it.batchingProducer(25).compressionType(compression).compressionMinMsgBodySize(0).create()) {
                    Fixture.send(producer, 0, 100);
                    Check.equal(Fixture.take(consumer, 100), Check.range(0, 100));
                }
            }
            Check.equal(it.backlog(), 0L);
        }
    }

    static void batchIndexAcks(Fixture it) throws Exception {
        var builder = it.consumer(SubscriptionType.Shared).enableBatchIndexAcknowledgment(true);
        try (var producer = it.batchingProducer(100).create(); var consumer = builder.clone().subscribe()) {
            Fixture.send(producer, 0, 100);
            Check.equal(Fixture.take(consumer, 70), Check.range(0, 70));
        }
        try (var consumer = builder.subscribe()) {
            Check.equal(Fixture.take(consumer, 30), Check.range(70, 100));
            Check.equal(it.backlog(), 0L);
        }
    }

    static void chunks(Fixture it) throws Exception {
        for (SubscriptionType type : List.of(SubscriptionType.Exclusive, SubscriptionType.Shared)) {
            Fixture own = it.with(it.topic() + type);
            try (var producer = it.client().newProducer().topic(own.topic()).enableBatching(false).enableChunking(true).create();
                    var consumer = it.consumer(Schema.BYTES, type).topic(own.topic()).startMessageIdInclusive().subscribe()) {
                MessageId last = null;
                // The client fills each chunk up to the limit.
                for (int size : List.of(2 * MESSAGE_BYTES_MAX + 1, MESSAGE_BYTES_MAX)) {
                    last = producer.send(payload(size));
                    Message<byte[]> message = Check.receive(consumer);
                    Check.equal(message.getData(), payload(size));
                    consumer.acknowledge(message);
                }
                Check.eventually("the acks of all chunks", () -> own.backlog() == 0);
                consumer.seek(last);
                Check.equal(Check.receive(consumer).getData(), payload(MESSAGE_BYTES_MAX));
            }
        }
    }

    static void sizeLimit(Fixture it) throws Exception {
        try (var producer = it.client().newProducer().topic(it.topic()).enableBatching(false).create();
                var consumer = it.consumer(Schema.BYTES, SubscriptionType.Exclusive).topic(it.topic()).subscribe()) {
            Check.fails(PulsarClientException.InvalidMessageException.class, () -> producer.send(payload(MESSAGE_BYTES_MAX + 1)));
            // The client counts its headers against the limit.
            byte[] largest = payload(MESSAGE_BYTES_MAX - 100);
            producer.send(largest);
            Check.equal(Check.receive(consumer).getData(), largest);
        }
    }

    static void metadata(Fixture it) throws Exception {
        try (var producer = it.producer().producerName("p").create();
                var consumer = it.consumer(SubscriptionType.Shared).subscribe()) {
            long due = System.currentTimeMillis() + 200;
            producer.newMessage().key("ключ").property("a", "b").eventTime(5).deliverAt(due).value(null).send();
            Message<Integer> message = Check.receive(consumer);
            Check.that(System.currentTimeMillis() >= due, "a delayed message came early");
            Check.equal(List.of(message.getKey(), message.getProperties(), message.getEventTime(), message.getProducerName()),
                    List.of("ключ", Map.of("a", "b"), 5L, "p"));
            Check.equal(message.getValue(), null);
        }
    }

    static void deduplication(Fixture it) throws Exception {
        try (var consumer = it.consumer(SubscriptionType.Exclusive).subscribe()) {
            it.admin("POST", "/deduplicationEnabled", "true");
            var builder = it.producer().producerName("p").sendTimeout(0, TimeUnit.SECONDS);
            try (var producer = builder.create()) {
                Fixture.send(producer, 0, 3);
            }
            try (var producer = builder.create()) {
                Check.equal(producer.getLastSequenceId(), 2L);
                producer.newMessage().sequenceId(2).value(-1).send();
                producer.newMessage().sequenceId(3).value(3).send();
            }
            Check.equal(Fixture.take(consumer, 4), Check.range(0, 4));
        }
    }

    /** Only that batch fails. Without a send timeout, a client that resent it would never finish. */
    static void partlyDuplicate(Fixture it) throws Exception {
        try (var consumer = it.consumer(SubscriptionType.Exclusive).subscribe()) {
            it.admin("POST", "/deduplicationEnabled", "true");
            var builder = it.batchingProducer(4).producerName("p").sendTimeout(0, TimeUnit.SECONDS);
            try (var producer = builder.clone().create()) {
                Fixture.send(producer, 0, 4);
            }
            try (var producer = builder.initialSequenceId(1).create()) {
                var sends = Check.range(2, 10).stream().map(producer::sendAsync).toList();
                producer.flushAsync();
                for (var send : sends.subList(0, 4)) {
                    Check.fails(PulsarClientException.NotAllowedException.class, () -> send.get(Check.TIMEOUT_S, TimeUnit.SECONDS));
                }
                sends.get(7).get(Check.TIMEOUT_S, TimeUnit.SECONDS);
                Check.equal(producer.getLastDisconnectedTimestamp(), 0L);
            }
            Check.equal(Fixture.take(consumer, 8), List.of(0, 1, 2, 3, 6, 7, 8, 9));
        }
    }

    static void schemas(Fixture it) throws Exception {
        try (var producer = it.client().newProducer(Schema.STRING).topic(it.topic()).enableBatching(false).create();
                var consumer = it.consumer(Schema.AUTO_CONSUME(), SubscriptionType.Exclusive).topic(it.topic()).subscribe()) {
            Check.fails(PulsarClientException.IncompatibleSchemaException.class, it.producer()::create);
            producer.send("text");
            // This asks for the version of the schema type None.
            producer.newMessage(Schema.BYTES).value(payload(3)).send();
            Check.equal(Check.receive(consumer).getValue().getNativeObject(), "text");
            Check.equal(Check.receive(consumer).getValue().getNativeObject(), payload(3));
        }
    }

    private static byte[] payload(int size) {
        byte[] bytes = new byte[size];
        new Random(size).nextBytes(bytes);
        return bytes;
    }
}
