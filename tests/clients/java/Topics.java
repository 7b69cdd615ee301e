import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.ProducerAccessMode;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.impl.PatternMultiTopicsConsumerImpl;

/** Partitions, patterns and the life of a topic. */
final class Topics {
    static final Map<String, Main.Scenario> ALL = Map.of(
            "partitions", Topics::partitions,
            "missing_topic", Topics::missingTopic,
            "pattern", Topics::pattern,
            "pattern_watcher", Topics::patternWatcher,
            "non_persistent", it -> nonPersistent(it.with("non-persistent://public/default/t")),
            "exclusive_producer", Topics::exclusiveProducer,
            "terminate", Topics::terminate);

    static void partitions(Fixture it) throws Exception {
        it.admin("PUT", "/partitions", "3");
        try (var producer = it.producer().create();
                var consumer = it.consumer(SubscriptionType.Failover).autoUpdatePartitionsInterval(1, TimeUnit.SECONDS).subscribe()) {
            List<MessageId> ids = Fixture.send(producer, 0, 60);
            Check.equal(Check.sorted(ids.stream().map(id -> ((MessageIdAdv) id).getPartitionIndex()).distinct().toList()),
                    Check.range(0, 3));
            Check.equal(Check.sorted(Fixture.take(consumer, 60)), Check.range(0, 60));
            consumer.seek(MessageId.earliest);
            Check.equal(Check.sorted(Fixture.take(consumer, 60)), Check.range(0, 60));
            it.admin("POST", "/partitions", "4");
            sendOne(it.with(it.topic() + "-partition-3"), 60);
            Check.equal(Fixture.take(consumer, 1), List.of(60));
        }
    }

    static void missingTopic(Fixture it) throws Exception {
        var partitions = it.client().getPartitionsForTopic(it.topic(), false);
        Check.fails(PulsarClientException.TopicDoesNotExistException.class, partitions::get);
        sendOne(it, 0);
        Check.equal(it.client().getPartitionsForTopic(it.topic(), false).get(), List.of(it.topic()));
    }

    /** The server refuses to watch this pattern, so the client polls. */
    static void pattern(Fixture it) throws Exception {
        it.with("pattern-p").admin("PUT", "/partitions", "2");
        sendOne(it.with("pattern-other"), -1);
        sendOne(it.with("pattern-a"), 0);
        sendOne(it.with("pattern-p"), 1);
        try (var consumer = it.consumer(Schema.INT32, SubscriptionType.Shared).topicsPattern(it.fullName() + "-(?!x).")
                .patternAutoDiscoveryPeriod(1, TimeUnit.SECONDS).subscribe()) {
            Check.equal(Check.sorted(Fixture.take(consumer, 2)), List.of(0, 1));
            sendOne(it.with("pattern-b"), 2);
            Check.equal(Fixture.take(consumer, 1), List.of(2));
        }
    }

    /** The client would poll only after an hour. */
    static void patternWatcher(Fixture it) throws Exception {
        sendOne(it.with("watched-a"), 0);
        try (var consumer = it.consumer(Schema.INT32, SubscriptionType.Shared).topicsPattern("persistent://public/default/watched-.")
                .patternAutoDiscoveryPeriod(1, TimeUnit.HOURS).subscribe()) {
            var watching = (PatternMultiTopicsConsumerImpl<Integer>) consumer;
            Check.equal(Fixture.take(consumer, 1), List.of(0));
            sendOne(it.with("watched-b"), 1);
            Check.equal(Fixture.take(consumer, 1), List.of(1));
            it.with("watched-p").admin("PUT", "/partitions", "2");
            sendOne(it.with("watched-other"), -1);
            sendOne(it.with("watched-p"), 2);
            Check.equal(Fixture.take(consumer, 1), List.of(2));
            it.with("watched-a").admin("DELETE", "?force=true", "");
            it.with("watched-p").admin("POST", "/partitions", "3");
            var expected = Stream.of("b", "p-partition-0", "p-partition-1", "p-partition-2")
                    .map(name -> "persistent://public/default/watched-" + name).toList();
            Check.eventually("the consumers " + expected, () -> watching.getPartitions().stream().sorted().toList().equals(expected));
        }
    }

    static void nonPersistent(Fixture it) throws Exception {
        try (var consumer = it.consumer(SubscriptionType.Shared).subscribe(); var producer = it.producer().create()) {
            producer.send(7);
            Check.equal(Check.receive(consumer).getValue(), 7);
        }
    }

    static void exclusiveProducer(Fixture it) throws Exception {
        var first = it.producer().accessMode(ProducerAccessMode.Exclusive).create();
        Check.fails(PulsarClientException.ProducerFencedException.class, it.producer().accessMode(ProducerAccessMode.Exclusive)::create);
        var waiting = it.producer().accessMode(ProducerAccessMode.WaitForExclusive).createAsync();
        first.send(0);
        Check.that(!waiting.isDone(), "two producers have exclusive access");
        first.close();
        try (var second = waiting.get(Check.TIMEOUT_S, TimeUnit.SECONDS)) {
            second.send(1);
        }
    }

    static void terminate(Fixture it) throws Exception {
        try (var producer = it.producer().create(); var consumer = it.consumer(SubscriptionType.Exclusive).subscribe()) {
            var last = (MessageIdAdv) Fixture.send(producer, 0, 5).get(4);
            var id = it.admin("POST", "/terminate", "");
            Check.equal(List.of(id.get("ledgerId").asLong(), id.get("entryId").asLong()), List.of(last.getLedgerId(), last.getEntryId()));
            Check.eventually("the close of the producer", () -> !producer.isConnected());
            Check.fails(PulsarClientException.TopicTerminatedException.class, () -> producer.send(5));
            Check.equal(Fixture.take(consumer, 5), Check.range(0, 5));
            Check.eventually("the end of the topic", consumer::hasReachedEndOfTopic);
        }
    }

    private static void sendOne(Fixture it, int value) throws Exception {
        try (var producer = it.producer().create()) {
            producer.send(value);
        }
    }
}
