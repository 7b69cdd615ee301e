import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.common.policies.data.AuthAction;
import org.apache.pulsar.common.policies.data.BacklogQuota;
import org.apache.pulsar.common.policies.data.RetentionPolicies;
import org.apache.pulsar.common.policies.data.SchemaCompatibilityStrategy;
import org.apache.pulsar.common.policies.data.TenantInfo;
import org.apache.pulsar.common.schema.SchemaInfo;
import org.apache.pulsar.common.schema.SchemaType;

/** Calls Pulsar's admin client, and reads each effect back. */
record Admin(PulsarAdmin admin, PulsarClient client) {
    private static final String NAMESPACE = "acme/shop";

    /** The client encodes it twice. */
    private static final String SUBSCRIPTION = "a b+c/d";

    public static void main(String[] args) throws Exception {
        try (var client = PulsarClient.builder().serviceUrl(args[0]).build();
                var admin = PulsarAdmin.builder().serviceHttpUrl(args[1]).build()) {
            Admin it = new Admin(admin, client);
            it.createNamespace();
            it.messages("persistent://" + NAMESPACE + "/t");
            it.partitions("persistent://" + NAMESPACE + "/p");
            it.schemas("persistent://" + NAMESPACE + "/s");
            it.policies();
            admin.namespaces().deleteNamespace(NAMESPACE);
            admin.tenants().deleteTenant("acme");
            equal(false, admin.tenants().getTenants().contains("acme"));
        }
    }

    void createNamespace() throws Exception {
        equal(false, admin.brokers().getVersion().isEmpty() || admin.brokers().getActiveBrokers().isEmpty());
        var clusters = Set.copyOf(admin.clusters().getClusters());
        admin.tenants().createTenant("acme", TenantInfo.builder().adminRoles(Set.of("boss")).allowedClusters(clusters).build());
        equal(Set.of("boss"), admin.tenants().getTenantInfo("acme").getAdminRoles());
        admin.namespaces().createNamespace(NAMESPACE);
        equal(List.of(NAMESPACE), admin.namespaces().getNamespaces("acme"));
        fails(409, () -> admin.namespaces().createNamespace(NAMESPACE));
    }

    void messages(String topic) throws Exception {
        var topics = admin.topics();
        topics.createNonPartitionedTopic(topic);
        topics.createSubscription(topic, SUBSCRIPTION, MessageId.earliest);
        equal(List.of(SUBSCRIPTION), topics.getSubscriptions(topic));
        List<MessageId> ids = send(topic, 5);
        equal(place(ids.get(4)), place(topics.getLastMessageId(topic)));
        equal(List.of("0", "1"), topics.peekMessages(topic, SUBSCRIPTION, 2).stream().map(Admin::text).toList());
        equal("3", text(topics.examineMessage(topic, "latest", 2)));
        List<Long> third = place(ids.get(2));
        Message<byte[]> found = topics.getMessagesById(topic, third.get(0), third.get(1)).get(0);
        equal(List.of("2", "2"), List.of(text(found), found.getProperty("Number")));
        topics.skipMessages(topic, SUBSCRIPTION, 1);
        equal(4L, backlog(topic));
        topics.expireMessages(topic, SUBSCRIPTION, ids.get(2), false);
        equal(2L, backlog(topic));
        topics.resetCursor(topic, SUBSCRIPTION, ids.get(1));
        topics.unload(topic);
        equal(4L, backlog(topic));
        topics.truncate(topic);
        equal(0L, backlog(topic));
        topics.grantPermission(topic, "clerk", Set.of(AuthAction.consume));
        equal(Set.of(AuthAction.consume), topics.getPermissions(topic).get("clerk"));
        equal(place(ids.get(4)), place(topics.terminateTopic(topic)));
        topics.delete(topic, true);
        equal(List.of(), topics.getList(NAMESPACE));
    }

    void partitions(String topic) throws Exception {
        var topics = admin.topics();
        topics.createPartitionedTopic(topic, 2);
        fails(409, () -> topics.createPartitionedTopic(topic, 2));
        topics.updatePartitionedTopic(topic, 3);
        equal(3, topics.getPartitionedTopicMetadata(topic).partitions);
        equal(List.of(topic), topics.getPartitionedTopicList(NAMESPACE));
        topics.createSubscription(topic, SUBSCRIPTION, MessageId.latest);
        send(topic, 6);
        equal(6L, backlog(topic));
        topics.skipAllMessages(topic, SUBSCRIPTION);
        equal(0L, backlog(topic));
        topics.resetCursor(topic, SUBSCRIPTION, 0);
        equal(6L, backlog(topic));
        equal(3, topics.getPartitionedInternalStats(topic).partitions.size());
        topics.deleteSubscription(topic, SUBSCRIPTION);
        equal(List.of(), topics.getSubscriptions(topic));
        equal(Set.of(0, 1, 2), topics.terminatePartitionedTopic(topic).keySet());
        topics.deletePartitionedTopic(topic, true);
        equal(List.of(), topics.getPartitionedTopicList(NAMESPACE));
    }

    void schemas(String topic) throws Exception {
        var schemas = admin.schemas();
        admin.namespaces().setSchemaCompatibilityStrategy(NAMESPACE, SchemaCompatibilityStrategy.BACKWARD);
        schemas.createSchema(topic, withField("int"));
        schemas.createSchema(topic, withField("long"));
        fails(409, () -> schemas.createSchema(topic, withField("string")));
        equal(2, schemas.getAllSchemas(topic).size());
        equal(1L, schemas.getVersionBySchema(topic, withField("long")));
        schemas.deleteSchema(topic, true);
        fails(404, () -> schemas.getSchemaInfo(topic));
    }

    void policies() throws Exception {
        var namespaces = admin.namespaces();
        var quota = BacklogQuota.builder().limitSize(1 << 20).retentionPolicy(BacklogQuota.RetentionPolicy.producer_request_hold);
        namespaces.setBacklogQuota(NAMESPACE, quota.build());
        equal(1L << 20, namespaces.getBacklogQuotaMap(NAMESPACE).values().iterator().next().getLimitSize());
        namespaces.setRetention(NAMESPACE, new RetentionPolicies(10, 20));
        namespaces.setNamespaceMessageTTL(NAMESPACE, 60);
        var all = namespaces.getPolicies(NAMESPACE);
        equal(List.of(new RetentionPolicies(10, 20), 60), List.of(all.retention_policies, all.message_ttl_in_seconds));
    }

    private List<MessageId> send(String topic, int count) throws Exception {
        List<MessageId> ids = new ArrayList<>();
        try (var producer = client.newProducer().topic(topic).enableBatching(false).create()) {
            for (int number = 0; number < count; number++) {
                String text = Integer.toString(number);
                ids.add(producer.newMessage().property("Number", text).value(text.getBytes(StandardCharsets.UTF_8)).send());
            }
        }
        return ids;
    }

    private long backlog(String topic) throws Exception {
        var topics = admin.topics();
        boolean isPartitioned = topics.getPartitionedTopicMetadata(topic).partitions > 0;
        var stats = isPartitioned ? topics.getPartitionedStats(topic, false) : topics.getStats(topic);
        return stats.getSubscriptions().get(SUBSCRIPTION).getMsgBacklog();
    }

    private static SchemaInfo withField(String type) {
        String definition = """
                {"type":"record","name":"R","fields":[{"name":"a","type":"%s"}]}""".formatted(type);
        return SchemaInfo.builder().name("R").type(SchemaType.AVRO).properties(Map.of())
                .schema(definition.getBytes(StandardCharsets.UTF_8)).build();
    }

    private static List<Long> place(MessageId id) {
        return List.of(((MessageIdAdv) id).getLedgerId(), ((MessageIdAdv) id).getEntryId());
    }

    private static String text(Message<byte[]> message) {
        return new String(message.getData(), StandardCharsets.UTF_8);
    }

    private static void equal(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    private interface Call {
        void run() throws PulsarAdminException;
    }

    private static void fails(int status, Call call) {
        try {
            call.run();
        } catch (PulsarAdminException error) {
            equal(status, error.getStatusCode());
            return;
        }
        throw new AssertionError("expected status " + status);
    }
}
