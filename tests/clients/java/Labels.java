import java.util.Map;
import org.apache.pulsar.client.api.SubscriptionType;

/** The properties of subscriptions, consumers and producers. */
final class Labels {
    static final Map<String, Main.Scenario> ALL = Map.of("properties", Labels::properties);

    static void properties(Fixture it) throws Exception {
        try (var producer = it.producer().property("role", "out").create();
                var consumer = it.consumer(SubscriptionType.Shared).property("role", "in")
                        .subscriptionProperties(Map.of("team", "Köln")).subscribe()) {
            var stats = it.stats();
            Check.equal(stats.requiredAt("/publishers/0/producerName").asText(), producer.getProducerName());
            Check.equal(stats.requiredAt("/publishers/0/metadata/role").asText(), "out");
            Check.equal(stats.requiredAt("/subscriptions/s/consumers/0/consumerName").asText(), consumer.getConsumerName());
            Check.equal(stats.requiredAt("/subscriptions/s/consumers/0/metadata/role").asText(), "in");
            Check.equal(stats.requiredAt("/subscriptions/s/subscriptionProperties/team").asText(), "Köln");
        }
    }
}
