import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.TableView;

/** Compacted topics and table views. */
final class Compaction {
    static final Map<String, Main.Scenario> ALL = Map.of(
            "compacted_reader", Compaction::reader,
            "compacted_consumer", Compaction::consumer,
            "compacted_chunks", Compaction::chunks,
            "table_view", Compaction::tableView,
            "table_view_partitioned", it -> {
                it.admin("PUT", "/partitions", "3");
                tableView(it);
            });

    static void reader(Fixture it) throws Exception {
        for (CompressionType compression : CompressionType.values()) {
            Fixture own = it.with(it.topic() + compression);
            try (var producer = own.batchingProducer(25).compressionType(compression).compressionMinMsgBodySize(0).create()) {
                Fixture.send(producer, 0, 100);
                compact(own);
                Check.equal(view(own), Check.range(90, 100));
                // The view now ends within a batch, then at its first message, and then is empty.
                for (int left : List.of(7, 1, 0)) {
                    delete(producer, left, 10);
                    compact(own);
                    Check.equal(view(own), Check.range(90, 90 + left));
                }
            }
        }
    }

    static void consumer(Fixture it) throws Exception {
        Check.fails(PulsarClientException.class, () -> it.consumer(SubscriptionType.Shared).readCompacted(true).subscribe());
        var compacted = it.consumer(SubscriptionType.Failover).readCompacted(true).receiverQueueSize(3);
        try (var producer = it.batchingProducer(8).create();
                var ordinary = it.consumer(SubscriptionType.Shared).subscriptionName("all").subscribe()) {
            Fixture.send(producer, 0, 100);
            compact(it);
            try (var consumer = compacted.subscribe()) {
                Check.equal(Fixture.take(consumer, 10), Check.range(90, 100));
                Check.equal(it.backlog(), 0L);
                Fixture.send(producer, 100, 120);
                Check.equal(Fixture.take(consumer, 20), Check.range(100, 120));
                compact(it);
                consumer.seek(MessageId.earliest);
                Check.equal(Fixture.take(consumer, 10), Check.range(110, 120));
            }
            Check.equal(Fixture.take(ordinary, 120), Check.range(0, 120));
        }
    }

    static void chunks(Fixture it) throws Exception {
        var builder = it.client().newProducer(Schema.STRING).topic(it.topic());
        try (var producer = builder.enableBatching(false).enableChunking(true).chunkMaxMessageSize(1_000).create()) {
            for (String key : List.of("a", "b", "a", "c")) {
                producer.newMessage().key(key).value(key.repeat(5_000)).send();
            }
            producer.newMessage().key("c").value(null).send();
        }
        compact(it);
        try (var reader = it.client().newReader(Schema.STRING).topic(it.topic()).readCompacted(true)
                .startMessageId(MessageId.earliest).create()) {
            Check.equal(readAll(reader), List.of("b".repeat(5_000), "a".repeat(5_000)));
        }
    }

    static void tableView(Fixture it) throws Exception {
        // With a short name, the client takes the topic for a non-persistent one.
        var builder = it.client().newTableView(Schema.INT32).topic(it.fullName());
        try (var producer = it.batchingProducer(7).create(); var early = await(builder.createAsync())) {
            Fixture.send(producer, 0, 100);
            delete(producer, 2, 10);
            compact(it);
            try (var late = await(builder.createAsync())) {
                Check.equal(contents(late), Map.of("k0", 90, "k1", 91));
                await(late.refreshAsync());
                Fixture.send(producer, 105, 106);
                delete(producer, 0, 1);
                it.admin("PUT", "/unload", "");
                for (var table : List.of(early, late)) {
                    await(table.refreshAsync());
                    Check.equal(contents(table), Map.of("k1", 91, "k5", 105));
                }
            }
        }
    }

    private static <T> T await(Future<T> future) throws Exception {
        return future.get(Check.TIMEOUT_S, TimeUnit.SECONDS);
    }

    private static void compact(Fixture it) throws Exception {
        it.admin("PUT", "/compaction", "");
        Check.eventually("the compaction", () -> it.admin("GET", "/compaction", "").get("status").asText().equals("SUCCESS"));
    }

    /** Sends tombstones for the keys from `from` up to `to`. */
    private static void delete(Producer<Integer> producer, int from, int to) throws Exception {
        Check.range(from, to).forEach(number -> producer.newMessage().key("k" + number).value(null).sendAsync());
        producer.flush();
    }

    private static List<Integer> view(Fixture it) throws Exception {
        try (var reader = it.client().newReader(Schema.INT32).topic(it.topic()).readCompacted(true)
                .startMessageId(MessageId.earliest).create()) {
            return readAll(reader);
        }
    }

    private static <T> List<T> readAll(Reader<T> reader) throws Exception {
        List<T> values = new ArrayList<>();
        while (reader.hasMessageAvailable()) {
            var message = reader.readNext(Check.TIMEOUT_S, TimeUnit.SECONDS);
            Check.that(message != null, "a message was announced after " + values.size() + ", but none came");
            values.add(message.getValue());
        }
        return values;
    }

    private static Map<String, Integer> contents(TableView<Integer> table) {
        Map<String, Integer> all = new TreeMap<>();
        table.forEach(all::put);
        return all;
    }
}
