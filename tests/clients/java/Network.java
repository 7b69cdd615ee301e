import java.util.Map;
import java.util.TreeSet;
import java.util.function.Predicate;
import org.apache.pulsar.client.api.ClientBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;

/** The ways to reach the shard that owns a topic. */
final class Network {
    static final Map<String, Main.Scenario> ALL = Map.of(
            "direct", it -> followsTopic(it, PulsarClient.builder().serviceUrl(it.url()), address -> true),
            "http_lookup", it -> followsTopic(it, PulsarClient.builder().serviceUrl(it.adminUrl()), address -> true),
            "port_mapping", it -> mapped(it, it.url(), PulsarClient.builder()),
            "port_mapping_tls", Network::mappedWithTls);

    /** The URL of each shard, and then its TLS URL. */
    private static final String[] URLS = System.getProperty("urls").split(" ");

    /** The service URL is not forwarded here, so only the listener's URLs lead to the forwarders. */
    static void namedListener(Fixture it) throws Exception {
        int port = Integer.getInteger("outerPort");
        try (var first = new Forwarder(port, URLS[0]); var second = new Forwarder(port + 1, URLS[1])) {
            var builder = PulsarClient.builder().serviceUrl(it.url()).listenerName("outer");
            followsTopic(it, builder, address -> first.forwards(address) || second.forwards(address));
        }
    }

    static void mappedWithTls(Fixture it) throws Exception {
        var builder = PulsarClient.builder().tlsTrustCertsFilePath(System.getProperty("certificate"));
        mapped(it, URLS[it.shards()], builder.enableTlsHostnameVerification(true));
    }

    /** The inner ports are reachable here, so only the clients' addresses show that they were not used. */
    static void mapped(Fixture it, String url, ClientBuilder builder) throws Exception {
        try (var forwarder = new Forwarder(0, url)) {
            followsTopic(it, builder.serviceUrl(forwarder.url()), forwarder::forwards);
        }
    }

    /** Moves a topic over all shards and back. Its clients must follow, without a lost or repeated message. */
    static void followsTopic(Fixture server, ClientBuilder builder, Predicate<String> isExpected) throws Exception {
        var client = builder.build();
        try (var producer = server.with(client).producer().create();
                var consumer = server.with(client).consumer(SubscriptionType.Shared).subscribe()) {
            var shards = new TreeSet<Integer>();
            for (int move = 0; move <= server.shards(); move++) {
                if (move > 0) {
                    server.admin("PUT", "/unload", "");
                    Check.eventually("the clients on the topic's shard", () -> isServedByOwner(server));
                }
                Fixture.send(producer, 50 * move, 50 * move + 50);
                Check.equal(Fixture.take(consumer, 50), Check.range(50 * move, 50 * move + 50));
                Check.that(isServedByOwner(server), "a client is on another shard than its topic");
                var stats = server.stats();
                shards.add(stats.requiredAt("/pelton/shard").asInt());
                for (String path : new String[] {"/publishers/0/address", "/subscriptions/s/consumers/0/address"}) {
                    Check.that(isExpected.test(stats.requiredAt(path).asText()), "a client went around the mapping");
                }
            }
            Check.equal(shards.size(), server.shards());
        } finally {
            // A synchronous close takes two seconds.
            client.closeAsync();
        }
    }

    private static boolean isServedByOwner(Fixture it) throws Exception {
        var stats = it.stats();
        return stats.at("/publishers").size() == 1 && stats.at("/subscriptions/s/consumers").size() == 1
                && stats.requiredAt("/pelton/clientsThroughMesh").asInt() == 0;
    }
}
