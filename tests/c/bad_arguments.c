// A bad argument gives a status and a text that names the cause, and the call does nothing.
// nulls.py covers null pointers.
#include <unistd.h>

#include "check.h"

static void options_and_names(queue q) {
    queue out = {0};
    INVALID("unknown option \"shard\"",
            pelton_engine_open("new", PAIRS("shard", "2"), &out.engine, &error));
    INVALID("`shards` cannot be \"-1\"",
            pelton_engine_open("new", PAIRS("shards", "-1"), &out.engine, &error));
    INVALID("shard", pelton_engine_open("new", PAIRS("shards", "0"), &out.engine, &error));
    INVALID("has no value", pelton_engine_open("new", PAIRS("pin"), &out.engine, &error));
    INVALID("twice",
            pelton_engine_open("new", PAIRS("pin", "true", "pin", "false"), &out.engine, &error));
    INVALID("`dir` is empty", pelton_engine_open("", NULL, &out.engine, &error));
    CHECK(access("new", F_OK) != 0);
    FAILS(PELTON_BUSY, "in use", pelton_engine_open("data", NULL, &out.engine, &error));

    INVALID("name", pelton_topic_open(q.engine, "", NULL, &out.topic, &error));
    INVALID("UTF-8", pelton_topic_open(q.engine, "\xff", NULL, &out.topic, &error));
    INVALID("synced",
            pelton_topic_open(q.engine, "new", PAIRS("durability", "disk"), &out.topic, &error));
    INVALID("`compaction`",
            pelton_topic_open(q.engine, "new",
                              PAIRS("compaction", "true", "durability", "non_persistent"),
                              &out.topic, &error));
    FAILS(PELTON_NOT_FOUND, "new", pelton_engine_delete_topic(q.engine, "new", &error));
    INVALID("queue", pelton_producer_open(q.topic, PAIRS("queue", "1"), &out.producer, &error));
    INVALID("UTF-8", pelton_producer_open(q.topic, PAIRS("name", "\xff"), &out.producer, &error));
    INVALID("100ms",
            pelton_consumer_open(q.topic, "new", PAIRS("ack_timeout", "5"), &out.consumer, &error));
    INVALID("ascending", pelton_consumer_open(q.topic, "new", PAIRS("key_ranges", "9-1"),
                                              &out.consumer, &error));
    INVALID("keep_newest",
            pelton_consumer_open(q.topic, "new", PAIRS("keep_newest", "0"), &out.consumer, &error));
    INVALID("earliest", pelton_topic_create_subscription(q.topic, "new", "first", &error));
    FAILS(PELTON_NOT_FOUND, "new", pelton_topic_unsubscribe(q.topic, "new", &error));
    FAILS(PELTON_BUSY, "Exclusive",
          pelton_consumer_open(q.topic, "billing", NULL, &out.consumer, &error));
    CHECK(!out.engine && !out.topic && !out.producer && !out.consumer);

    INVALID("LEDGER:ENTRY:INDEX", pelton_consumer_seek(q.consumer, "1:x", &error));
    INVALID("LEDGER:ENTRY:INDEX", pelton_consumer_seek(q.consumer, "1:2:x", &error));
    INVALID("window", pelton_consumer_grant(q.consumer, UINT32_MAX, &error));
    CHECK(strcmp(pelton_status_text(-1), "not a status") == 0);
}

static void options_that_the_kind_would_ignore(queue q) {
    const char *const *const all[] = {
        PAIRS("key_ranges", "0-9"),
        PAIRS("key_ranges", "0-9", "non_durable", "false"),
        PAIRS("key_ranges", "0-9", "kind", "failover", "non_durable", "true"),
        PAIRS("kind", "shared", "key_ranges", "0-9"),
        PAIRS("kind", "shared", "allow_out_of_order_delivery", "true"),
    };
    pelton_consumer *consumer = NULL;
    for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
        INVALID("needs a KeyShared subscription",
                pelton_consumer_open(q.topic, "new", all[i], &consumer, &error));
    }
    FAILS(PELTON_NOT_FOUND, "new", pelton_topic_unsubscribe(q.topic, "new", &error));
}

static void policies(queue q) {
    char *before, *after;
    OK(pelton_topic_policy(q.topic, &before, &error));
    INVALID("JSON object", pelton_topic_update_policy(q.topic, "[]", &error));
    INVALID("typo", pelton_topic_update_policy(q.topic, "{\"messageTTL\":5,\"typo\":1}", &error));
    INVALID("typo", pelton_topic_update_policy(q.topic, "{\"retention\":{\"typo\":null}}", &error));
    INVALID("messageTTL", pelton_topic_update_policy(q.topic, "{\"messageTTL\":\"long\"}", &error));
    INVALID("id", pelton_topic_set_id_time(q.topic, 0, &error));
    INVALID("id", pelton_topic_set_id_window(q.topic, 0, 0, &error));
    OK(pelton_topic_policy(q.topic, &after, &error));
    CHECK(contained(after, before));
    pelton_string_free(before);
}

static void sends(queue q) {
    static char large[6 << 20];
    void *data;
    INVALID("at most", pelton_send(q.producer, large, sizeof large, 0, NULL, &error));
    INVALID("too large", pelton_send(q.producer, "x", SIZE_MAX, 0, NULL, &error));
    INVALID("too large", pelton_send(q.producer, "x", SIZE_MAX, PELTON_FOREVER, NULL, &error));
    INVALID("`data` is null", pelton_send(q.producer, NULL, 1, PELTON_FOREVER, NULL, &error));
    INVALID("at most", pelton_claim(q.producer, NULL, 0, SIZE_MAX, 0, &data, &error));
    INVALID("no claim", pelton_claim_commit(q.producer, 0, NULL, &error));

    const size_t size = sizeof(pelton_attributes);
    const struct {
        const char *cause;
        pelton_attributes attributes;
    } cases[] = {
        {"attributes.size", {.size = 0}},
        {"attributes.size", {.size = SIZE_MAX}},
        {"`key` is null", {.size = size, .key_size = 1}},
        {"too long", {.size = size, .key = large, .key_size = 70000}},
        {" id", {.size = size, .id = large, .id_size = 257}},
        {"has no value", {.size = size, .properties = PAIRS("name")}},
        {"UTF-8", {.size = size, .properties = PAIRS("name", "\xff")}},
        {"both", {.size = size, .deliver_at_ms = 1, .deliver_after_ns = 1}},
        {"both", {.size = size, .deadline_ms = 1, .deadline_after_ns = 1}},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const pelton_attributes *bad = &cases[i].attributes;
        const pelton_batch_item items[] = {{"x", 1, NULL}, {"x", 1, bad}};
        pelton_reply reply = {0};
        INVALID(cases[i].cause, pelton_send_message(q.producer, "x", 1, bad, 0, NULL, &error));
        INVALID(cases[i].cause, pelton_send_batch(q.producer, items, 2, 0, NULL, &error));
        INVALID(cases[i].cause,
                pelton_send_request(q.producer, "x", 1, bad, 0, HOUR, &reply, &error));
        INVALID("empty", pelton_reply_wait(&reply, 0, &error));
    }
    INVALID("`count` is 0", pelton_send_batch(q.producer, NULL, 0, 0, NULL, &error));

    struct {
        pelton_attributes known;
        uint64_t added;
    } newer = {{.size = sizeof newer}, 1};
    FAILS(PELTON_UNSUPPORTED, "later version",
          pelton_send_message(q.producer, "x", 1, &newer.known, 0, NULL, &error));
    newer.added = 0;
    store(q, "the first that was sent", &newer.known);
    consume(q, "the first that was sent");
}

static void structs(queue q) {
    pelton_receipt receipt = {0};
    INVALID("empty", pelton_receipt_wait(&receipt, 0, NULL, &error));
    OK(pelton_send(q.producer, "a", 1, HOUR, &receipt, &error));
    INVALID("in use", pelton_send(q.producer, "x", 1, PELTON_FOREVER, &receipt, &error));
    pelton_receipt_drop(&receipt);
    pelton_receipt_drop(&receipt);
    store(q, "b", NULL);

    pelton_message messages[2] = {receive(q, "a"), {0}};
    pelton_info info = {0};
    size_t count = 9;
    INVALID("in use", pelton_recv(q.consumer, 0, messages, &error));
    INVALID("in use", pelton_recv(q.consumer, PELTON_FOREVER, messages, &error));
    INVALID("in use", pelton_recv_many(q.consumer, 0, messages, 2, &count, &error));
    INVALID("capacity", pelton_recv_many(q.consumer, 0, messages, 0, &count, &error));
    CHECK(count == 0);
    INVALID("info.size", pelton_message_info(messages, &info, &error));
    INVALID("`how` is 9", pelton_settle(messages, 9, &error));
    INVALID("messages[1]", pelton_ack_many(messages, 2, &error));
    OK(pelton_ack(messages));
    CHECK(messages[0].data == NULL && messages[0].size == 0 && messages[0].missed == 0);

    CHECK(pelton_ack(messages) == PELTON_INVALID);
    CHECK(strstr(pelton_status_text(pelton_nack(messages)), "already settled") != NULL);
    INVALID("already settled", pelton_settle(messages, PELTON_SETTLE_ACK, &error));
    OK(pelton_message_drop(messages));

    memset(messages, 0xab, sizeof messages);
    INVALID("not initialized", pelton_recv(q.consumer, 0, messages, &error));
    CHECK(pelton_ack(messages) == PELTON_INVALID);
    consume(q, "b");
}

int main(void) {
    queue q = open_queue("data", NULL);
    options_and_names(q);
    options_that_the_kind_would_ignore(q);
    policies(q);
    sends(q);
    structs(q);
    close_queue(q);
}
