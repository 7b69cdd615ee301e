// Attributes, batches, claims and requests.
#include "check.h"

static void attributes_arrive(queue q) {
    const pelton_attributes sent = {.size = sizeof sent,
                                    .key = "k",
                                    .key_size = 1,
                                    .properties = PAIRS("a", "1", "b", ""),
                                    .event_time_ms = 77};
    const pelton_position position = store(q, "espresso", &sent);
    pelton_message message = receive(q, "espresso");
    const pelton_info info = info_of(&message);
    CHECK((uintptr_t)message.data % 8 == 0);
    CHECK(equals(info.key, info.key_size, "k") && info.event_time_ms == 77 &&
          info.publish_time_ms > 77);
    CHECK(info.position.ledger == position.ledger && info.position.entry == position.entry);

    const char *value;
    size_t size;
    pelton_property first;
    OK(pelton_message_property(&message, "b", &value, &size, &error));
    CHECK(equals(value, size, ""));
    OK(pelton_message_property(&message, "c", &value, &size, &error));
    CHECK(value == NULL);
    OK(pelton_message_properties(&message, &first, 1, &size, &error));
    CHECK(size == 2 && equals(first.name, first.name_size, "a") &&
          equals(first.value, first.value_size, "1"));
    OK(pelton_ack(&message));

    OK(pelton_send(q.producer, NULL, 0, PELTON_FOREVER, NULL, &error));
    message = receive(q, "");
    CHECK(info_of(&message).key == NULL);
    OK(pelton_ack(&message));
}

static bool is_duplicate(pelton_producer *producer, const pelton_attributes *attributes) {
    pelton_receipt receipt = {0};
    OK(pelton_send_message(producer, "x", 1, attributes, PELTON_FOREVER, &receipt, &error));
    OK(pelton_receipt_wait(&receipt, HOUR, NULL, &error));
    const bool result = pelton_receipt_is_duplicate(&receipt);
    pelton_receipt_drop(&receipt);
    return result;
}

static void ids_are_remembered_within_their_window(queue q) {
    const pelton_attributes a = {.size = sizeof a, .id = "a", .id_size = 1};
    const pelton_attributes b = {.size = sizeof b, .id = "b", .id_size = 1};
    OK(pelton_topic_set_id_window(q.topic, HOUR, 1, &error));
    CHECK(!is_duplicate(q.producer, &a));
    CHECK(is_duplicate(q.producer, &a));
    CHECK(!is_duplicate(q.producer, &b));
    CHECK(!is_duplicate(q.producer, &a));
    OK(pelton_topic_set_id_time(q.topic, HOUR, &error));
    CHECK(!is_duplicate(q.producer, &b));
    CHECK(is_duplicate(q.producer, &a));
}

static void sequences_resume(queue q) {
    const pelton_attributes zero = {.size = sizeof zero, .has_sequence = 1};
    const pelton_attributes seven = {.size = sizeof seven, .sequence = 7};
    pelton_producer *till;
    uint64_t last;
    OK(pelton_topic_update_policy(q.topic, "{\"deduplicationEnabled\":true}", &error));
    OK(pelton_producer_open(q.topic, PAIRS("name", "till"), &till, &error));
    FAILS(PELTON_NOT_FOUND, "sequence", pelton_producer_last_sequence(till, &last, &error));
    CHECK(!is_duplicate(till, &seven) && is_duplicate(till, &zero));
    pelton_producer_close(till);
    OK(pelton_producer_open(q.topic, PAIRS("name", "till"), &till, &error));
    OK(pelton_producer_last_sequence(till, &last, &error));
    CHECK(last == 7);
    pelton_producer_close(till);
}

// Small payloads have their own path in pelton_send. One struct receives all of the messages.
static void every_size_arrives_intact(void) {
    queue q = open_queue(NULL, NULL);
    unsigned char data[1100];
    pelton_message message = {0};
    for (size_t size = 0; size < sizeof data; size++) {
        data[size] = (unsigned char)(size % 251);
        OK(pelton_send(q.producer, data, size, PELTON_FOREVER, NULL, &error));
        OK(pelton_recv(q.consumer, PELTON_FOREVER, &message, &error));
        CHECK(message.size == size && memcmp(message.data, data, size) == 0);
        OK(pelton_ack(&message));
    }
    close_queue(q);
}

static int32_t cancel(queue q, pelton_position position) {
    int32_t outcome = 0;
    OK(pelton_topic_cancel(q.topic, "billing", &position, &outcome, &error));
    return outcome;
}

static void delays_and_deadlines_apply(queue q) {
    const pelton_attributes delayed = {.size = sizeof delayed, .deliver_after_ns = HOUR};
    const pelton_attributes late = {.size = sizeof late, .deadline_ms = 1};
    const pelton_attributes due = {
        .size = sizeof due, .deliver_at_ms = 1, .deadline_after_ns = HOUR};
    const pelton_position position = store(q, "delayed", &delayed);
    store(q, "late", &late);
    store(q, "due", &due);
    consume(q, "due");

    CHECK(cancel(q, position) == PELTON_CANCEL_CANCELLED);
    CHECK(cancel(q, position) == PELTON_CANCEL_NOT_IN_BACKLOG);
    FAILS(PELTON_NOT_FOUND, "biling",
          pelton_topic_cancel(q.topic, "biling", &position, NULL, &error));

    const pelton_position started = store(q, "started", NULL);
    pelton_message message = receive(q, "started");
    CHECK(cancel(q, started) == PELTON_CANCEL_MAY_HAVE_STARTED);
    OK(pelton_ack(&message));
}

static void each_message_of_a_batch_has_its_attributes(queue q) {
    const pelton_attributes a = {.size = sizeof a, .properties = PAIRS("of", "a")};
    const pelton_attributes c = {.size = sizeof c, .properties = PAIRS("of", "c")};
    const pelton_batch_item items[] = {{"a", 1, &a}, {"b", 1, NULL}, {"c", 1, &c}};
    pelton_message messages[4] = {0};
    size_t count;
    OK(pelton_send_batch(q.producer, items, 3, HOUR, NULL, &error));
    OK(pelton_recv_many(q.consumer, PELTON_FOREVER, messages, 4, &count, &error));
    CHECK(count == 3);
    for (size_t i = 0; i < 3; i++) {
        const char *value;
        size_t size;
        CHECK(equals(messages[i].data, messages[i].size, items[i].data) &&
              info_of(&messages[i]).index == i);
        OK(pelton_message_property(&messages[i], "of", &value, &size, &error));
        CHECK(items[i].attributes ? equals(value, size, items[i].data) : value == NULL);
    }
    OK(pelton_ack_many(messages, count, &error));
    OK(pelton_topic_terminate(q.topic, &error));
    FAILS(PELTON_END, "terminated", pelton_recv(q.consumer, PELTON_FOREVER, messages, &error));
    FAILS(PELTON_REFUSED, "terminated", pelton_send(q.producer, "x", 1, 0, NULL, &error));
}

static void a_claim_holds_its_producer(queue q) {
    char key[] = "k";
    void *data;
    OK(pelton_claim(q.producer, NULL, 0, 8, 0, &data, &error));
    OK(pelton_claim_cancel(q.producer, &error));
    for (size_t size = 8; size <= 80000; size *= 10) {
        key[0] = 'k';
        OK(pelton_claim(q.producer, key, 1, size, PELTON_FOREVER, &data, &error));
        key[0] = 'x';
        CHECK((uintptr_t)data % 8 == 0);
        FAILS(PELTON_BUSY, "claim", pelton_send(q.producer, "x", 1, 0, NULL, &error));
        FAILS(PELTON_BUSY, "claim", pelton_send(q.producer, "x", 1, PELTON_FOREVER, NULL, &error));
        FAILS(PELTON_BUSY, "claim", pelton_claim(q.producer, key, 1, 8, 0, &data, &error));
        INVALID("were claimed", pelton_claim_commit(q.producer, size + 1, NULL, &error));
        memset(data, 'c', size);
        OK(pelton_claim_commit(q.producer, 3, NULL, &error));
        pelton_message message = receive(q, "ccc");
        CHECK(equals(info_of(&message).key, 1, "k"));
        OK(pelton_ack(&message));
    }
    // The producer is closed with this claim.
    OK(pelton_claim(q.producer, key, 1, 8, HOUR, &data, &error));
}

static void sends_wait_for_room(queue q) {
    const pelton_batch_item item = {"batch", 5, NULL};
    const pelton_attributes due = {.size = sizeof due, .deliver_at_ms = 1};
    pelton_producer *small;
    void *data;
    OK(pelton_producer_open(q.topic, PAIRS("queue", "2"), &small, &error));
    for (int i = 0; i < 200; i++) {
        // A delivery time keeps a memory topic from bypassing the queue.
        OK(pelton_send_message(small, "due", 3, &due, HOUR, NULL, &error));
        OK(pelton_send_batch(small, &item, 1, HOUR, NULL, &error));
        OK(pelton_claim(small, NULL, 0, 0, HOUR, &data, &error));
        OK(pelton_claim_commit(small, 0, NULL, &error));
    }
    pelton_producer_close(small);
    for (int i = 0; i < 200; i++) {
        consume(q, "due");
        consume(q, "batch");
        consume(q, "");
    }
}

static void requests_are_answered_or_time_out(queue q) {
    pelton_reply reply = {0};
    OK(pelton_send_request(q.producer, "price", 5, NULL, HOUR, PELTON_FOREVER, &reply, &error));
    INVALID("in use", pelton_send_request(q.producer, "x", 1, NULL, 0, HOUR, &reply, &error));
    AGAIN(pelton_reply_wait(&reply, 0, &error));
    AGAIN(pelton_reply_wait(&reply, MILLISECOND, &error));
    pelton_message request = receive(q, "price");
    OK(pelton_message_reply(&request, "3", 1, &error));
    FAILS(PELTON_NOT_FOUND, "answered", pelton_message_reply(&request, "4", 1, &error));
    OK(pelton_ack(&request));
    OK(pelton_reply_wait(&reply, HOUR, &error));
    OK(pelton_reply_wait(&reply, 0, &error));
    CHECK(equals(reply.data, reply.size, "3"));
    pelton_reply_drop(&reply);

    OK(pelton_send_request(q.producer, "x", 1, NULL, HOUR, MILLISECOND, &reply, &error));
    FAILS(PELTON_UNKNOWN, "no reply in time", pelton_reply_wait(&reply, PELTON_FOREVER, &error));
    pelton_reply_drop(&reply);
}

static void a_refusal_reaches_the_receipt_and_the_flush(queue q) {
    const pelton_attributes delayed = {.size = sizeof delayed, .deliver_after_ns = HOUR};
    pelton_receipt receipt = {0};
    OK(pelton_topic_update_policy(q.topic, "{\"messageTTL\":1}", &error));
    OK(pelton_send_message(q.producer, "x", 1, &delayed, HOUR, &receipt, &error));
    FAILS(PELTON_REFUSED, "delay", pelton_flush(q.producer, HOUR, &error));
    FAILS(PELTON_REFUSED, "delay", pelton_receipt_wait(&receipt, 0, NULL, &error));
    OK(pelton_flush(q.producer, 0, &error));
    pelton_receipt_drop(&receipt);
}

// Another producer uses up the memory limit between a poll and the send that relies on it.
static void a_poll_keeps_its_promise_of_room(void) {
    static char large[1 << 20];
    queue q = {0};
    pelton_notifier *notifier;
    pelton_producer *polled[4];
    OK(pelton_engine_open_in_memory(PAIRS("memory_limit", "64MiB"), &q.engine, &error));
    OK(pelton_topic_open(q.engine, "orders", NULL, &q.topic, &error));
    OK(pelton_topic_create_subscription(q.topic, "unread", "latest", &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    OK(pelton_notifier_open(&notifier, &error));
    for (size_t i = 0; i < 4; i++) {
        OK(pelton_producer_open(q.topic, NULL, &polled[i], &error));
        OK(pelton_poll_ready(polled[i], notifier, &error));
    }
    pelton_status status;
    do {
        status = pelton_send(q.producer, large, sizeof large, 100 * MILLISECOND, NULL, &error);
    } while (status == PELTON_OK);
    AGAIN(status);

    const pelton_batch_item item = {large, sizeof large, NULL};
    pelton_reply reply = {0};
    void *data;
    OK(pelton_send(polled[0], large, sizeof large, 0, NULL, &error));
    OK(pelton_send_batch(polled[1], &item, 1, 0, NULL, &error));
    OK(pelton_send_request(polled[2], large, sizeof large, NULL, 0, HOUR, &reply, &error));
    OK(pelton_claim(polled[3], NULL, 0, sizeof large, 0, &data, &error));
    OK(pelton_claim_commit(polled[3], 0, NULL, &error));
    // The promise is for one message.
    for (size_t i = 0; i < 4; i++) {
        AGAIN(pelton_send_batch(polled[i], &item, 1, 0, NULL, &error));
        pelton_producer_close(polled[i]);
    }
    pelton_reply_drop(&reply);
    pelton_notifier_close(notifier);
    close_queue(q);
}

int main(void) {
    every_size_arrives_intact();
    a_poll_keeps_its_promise_of_room();
    void (*const tests[])(queue) = {
        attributes_arrive,
        ids_are_remembered_within_their_window,
        sequences_resume,
        delays_and_deadlines_apply,
        each_message_of_a_batch_has_its_attributes,
        a_claim_holds_its_producer,
        sends_wait_for_room,
        requests_are_answered_or_time_out,
        a_refusal_reaches_the_receipt_and_the_flush,
    };
    for (size_t i = 0; i < sizeof tests / sizeof *tests; i++) {
        const char dir[] = {(char)('a' + i), 0};
        for (int is_durable = 0; is_durable < 2; is_durable++) {
            queue q = open_queue(is_durable ? dir : NULL, PAIRS("kind", "shared"));
            tests[i](q);
            close_queue(q);
        }
    }
}
