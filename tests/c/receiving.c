// The options of consumers, the ways to settle, and seeks.
#include <inttypes.h>

#include "check.h"

static void nacks_return_and_rejects_become_dead_letters(void) {
    queue q = open_queue(NULL, PAIRS("kind", "key_shared", "key_ranges", "0-9, 10-65535",
                                     "redelivery_backoff", "1ms,2ms"));
    queue dead = {0};
    OK(pelton_topic_open(q.engine, "dead", NULL, &dead.topic, &error));
    OK(pelton_consumer_open(dead.topic, "audit", NULL, &dead.consumer, &error));
    OK(pelton_topic_update_policy(
        q.topic, "{\"deadLetter\":{\"maxRedeliverCount\":9,\"topic\":\"dead\"}}", &error));
    store(q, "job", NULL);
    pelton_message message = receive(q, "job");
    OK(pelton_nack(&message));
    message = receive(q, "job");
    OK(pelton_message_drop(&message));
    message = receive(q, "job");
    OK(pelton_nack_after(&message, MILLISECOND, &error));
    message = receive(q, "job");
    OK(pelton_postpone(&message, MILLISECOND, &error));
    message = receive(q, "job");
    CHECK(info_of(&message).redelivery_count == 3);
    OK(pelton_reject(&message));

    size_t properties;
    message = receive(dead, "job");
    OK(pelton_message_properties(&message, NULL, 0, &properties, &error));
    CHECK(properties > 0);
    OK(pelton_ack(&message));
    close_queue(dead);
    close_queue(q);
}

static void an_ack_timeout_redelivers_unless_it_is_extended(void) {
    queue q = open_queue(NULL, PAIRS("kind", "shared", "ack_timeout", "2s"));
    store(q, "extended", NULL);
    store(q, "hangs", NULL);
    pelton_message extended = receive(q, "extended");
    OK(pelton_message_extend_ack_timeout(&extended, HOUR, &error));
    pelton_message stale = receive(q, "hangs");
    consume(q, "hangs");
    OK(pelton_ack(&stale));
    OK(pelton_ack(&extended));
    close_queue(q);
}

static void a_lossy_subscription_tells_what_was_missed(void) {
    queue q = open_queue("lossy", PAIRS("keep_newest", "2", "manual_permits", "true"));
    pelton_message message = {0};
    for (uint64_t i = 0; i < 100; i++) {
        OK(pelton_send(q.producer, &i, sizeof i, HOUR, NULL, &error));
    }
    OK(pelton_flush(q.producer, PELTON_FOREVER, &error));
    char *json;
    do {
        AGAIN(pelton_recv(q.consumer, MILLISECOND, &message, &error));
        OK(pelton_topic_subscriptions(q.topic, &json, &error));
    } while (!contained(json, "\"evicted_messages\":98"));
    OK(pelton_consumer_grant(q.consumer, 1, &error));
    OK(pelton_recv(q.consumer, HOUR, &message, &error));
    CHECK(message.missed == 98 && *(const uint64_t *)message.data == 98);
    OK(pelton_ack(&message));
    AGAIN(pelton_recv(q.consumer, 0, &message, &error));
    close_queue(q);
}

static void seeks_replay_what_is_retained(void) {
    queue q = open_queue("seeks", PAIRS("kind", "failover"));
    const pelton_batch_item items[] = {{"b", 1, NULL}, {"c", 1, NULL}};
    OK(pelton_topic_update_policy(
        q.topic, "{\"retention\":{\"retentionTimeInMinutes\":-1,\"retentionSizeInMB\":-1}}",
        &error));
    store(q, "a", NULL);
    OK(pelton_send_batch(q.producer, items, 2, PELTON_FOREVER, NULL, &error));
    consume(q, "a");
    pelton_message message = receive(q, "b");
    const pelton_position at = info_of(&message).position;
    OK(pelton_ack(&message));

    char entry[48], within[64];
    CHECK(sprintf(entry, "%" PRIu64 ":%" PRIu64, at.ledger, at.entry) > 0);
    CHECK(sprintf(within, "%s:1", entry) > 0);
    const char *seeks[][2] = {{"earliest", "a"}, {within, "c"}, {entry, "b"}, {"since:1", "a"}};
    for (size_t i = 0; i < sizeof seeks / sizeof *seeks; i++) {
        OK(pelton_consumer_seek(q.consumer, seeks[i][0], &error));
        consume(q, seeks[i][1]);
    }
    OK(pelton_consumer_seek(q.consumer, "latest", &error));
    store(q, "d", NULL);
    consume(q, "d");
    close_queue(q);
}

static void an_ack_by_position_survives_a_restart(void) {
    queue q = open_queue("kept", PAIRS("on_drop", "keep"));
    const pelton_position position = store(q, "a", NULL);
    store(q, "b", NULL);
    pelton_message message = receive(q, "a");
    OK(pelton_message_drop(&message));
    OK(pelton_consumer_ack_position(q.consumer, &position, &error));
    close_queue(q);
    q = open_queue("kept", NULL);
    consume(q, "b");
    close_queue(q);
}

static const pelton_attributes acme = {.size = sizeof acme, .key = "ACME", .key_size = 4};

static void a_reader_gets_only_its_key_ranges(void) {
    // The hash of "ACME" is 27165.
    queue q = open_queue(NULL, PAIRS("non_durable", "true", "key_ranges", "27165-27165"));
    const pelton_attributes other = {.size = sizeof other, .key = "ZETA", .key_size = 4};
    store(q, "skipped", &other);
    store(q, "wanted", &acme);
    consume(q, "wanted");
    close_queue(q);
}

// Opens the topic "prices" with `options`, and returns whether it is then compacted.
static bool is_compacted_after(const pelton_engine *engine, const char *const *options) {
    pelton_topic *topic;
    char *subscriptions;
    OK(pelton_topic_open(engine, "prices", options, &topic, &error));
    OK(pelton_topic_subscriptions(topic, &subscriptions, &error));
    pelton_topic_close(topic);
    return contained(subscriptions, "__compaction");
}

static void a_late_subscriber_gets_the_latest_value(void) {
    queue q = {0};
    OK(pelton_engine_open_in_memory(NULL, &q.engine, &error));
    OK(pelton_topic_open(q.engine, "prices", PAIRS("compaction", "true"), &q.topic, &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    store(q, "10", &acme);
    store(q, "11", &acme);
    CHECK(is_compacted_after(q.engine, NULL));
    CHECK(is_compacted_after(q.engine, PAIRS("compaction", "true")));
    OK(pelton_consumer_open(q.topic, "screen", PAIRS("read_compacted", "true"), &q.consumer,
                            &error));
    consume(q, "11");
    CHECK(!is_compacted_after(q.engine, PAIRS("compaction", "false")));
    close_queue(q);
}

int main(void) {
    nacks_return_and_rejects_become_dead_letters();
    an_ack_timeout_redelivers_unless_it_is_extended();
    a_lossy_subscription_tells_what_was_missed();
    seeks_replay_what_is_retained();
    an_ack_by_position_survives_a_restart();
    a_reader_gets_only_its_key_ranges();
    a_late_subscriber_gets_the_latest_value();
}
