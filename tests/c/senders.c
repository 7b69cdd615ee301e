// One sender for many threads. wrapper.cpp has a partitioned one.
#include <pthread.h>

#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/lsan_interface.h>
#endif

#include "check.h"

enum { THREADS = 4, ROUNDS = 3, SENDS = 100 };

static pelton_sender *sender;
static pthread_key_t last_words;

// `message` is the number of the thread, and a count.
static void send_some(void *message) {
    for (int i = 0; i < SENDS; i++) {
        OK(pelton_sender_send(sender, message, 2, NULL, i % 2 ? HOUR : PELTON_FOREVER, NULL,
                              &error));
        ((uint8_t *)message)[1]++;
    }
}

// glibc never frees its record of a thread-local variable that is first used this late.
static void send_at_exit(void *message) {
#ifdef __SANITIZE_ADDRESS__
    __lsan_disable();
    send_some(message);
    __lsan_enable();
#else
    send_some(message);
#endif
}

static void *send_now_and_at_exit(void *message) {
    send_some(message);
    CHECK(pthread_setspecific(last_words, message) == 0);
    return NULL;
}

static void each_thread_keeps_its_order_until_it_has_ended(queue q) {
    pthread_t threads[THREADS];
    uint8_t messages[THREADS][2] = {{0}, {1}, {2}, {3}}, next[THREADS] = {0};
    for (int i = 0; i < THREADS; i++) {
        CHECK(pthread_create(&threads[i], NULL, send_now_and_at_exit, messages[i]) == 0);
    }
    for (int i = 0; i < THREADS; i++) {
        CHECK(pthread_join(threads[i], NULL) == 0);
    }
    OK(pelton_sender_flush(sender, HOUR, &error));
    for (int i = 0; i < 2 * THREADS * SENDS; i++) {
        pelton_message message = {0};
        OK(pelton_recv(q.consumer, HOUR, &message, &error));
        const uint8_t *bytes = message.data;
        CHECK(bytes[1] == next[bytes[0]]++);
        OK(pelton_ack(&message));
    }
}

static void properties_arrive(queue q, size_t count) {
    static const char names[] = "abcdefghijklmnopqrst";
    const char *properties[2 * sizeof names] = {0};
    for (size_t i = 0; i < 2 * count; i++) {
        properties[i] = &names[i / 2];
    }
    const pelton_attributes attributes = {.size = sizeof attributes, .properties = properties};
    pelton_position position;
    OK(pelton_sender_store(sender, "a", 1, &attributes, &position, &error));
    pelton_message message = receive(q, "a");
    CHECK(info_of(&message).position.entry == position.entry);
    for (size_t i = 0; i < count; i++) {
        const char *value;
        size_t size;
        OK(pelton_message_property(&message, &names[i], &value, &size, &error));
        CHECK(equals(value, size, &names[i]));
    }
    OK(pelton_ack(&message));
}

static bool has_spooled(queue q) {
    char *text;
    OK(pelton_engine_metrics(q.engine, &text, &error));
    CHECK(strstr(text, "\npelton_entries_spooled_total{shard=\"0\"} ") != NULL);
    return !contained(text, "\npelton_entries_spooled_total{shard=\"0\"} 0\n");
}

static void a_store_on_a_busy_topic_writes_its_message(queue q) {
    for (int i = 0; !has_spooled(q); i++) {
        CHECK(i < 100000);
        OK(pelton_sender_store(sender, "busy", 4, NULL, NULL, &error));
        consume(q, "busy");
    }
}

int main(void) {
    const queue q = open_queue("data", NULL);
    INVALID("unknown option",
            pelton_sender_open(q.topic, PAIRS("access", "exclusive"), &sender, &error));
    OK(pelton_sender_open(q.topic, PAIRS("name", "shop", "queue", "8"), &sender, &error));
    a_store_on_a_busy_topic_writes_its_message(q);
    for (size_t count = 0; count < 20; count++) {
        properties_arrive(q, count);
    }
    // The library has its key by now, so this destructor runs after the first call of that one.
    CHECK(pthread_key_create(&last_words, send_at_exit) == 0);
    for (int round = 0; round < ROUNDS; round++) {
        each_thread_keeps_its_order_until_it_has_ended(q);
    }
    const pelton_attributes numbered = {.size = sizeof numbered, .sequence = 1};
    INVALID("sequence", pelton_sender_store(sender, "a", 1, &numbered, NULL, &error));
    pelton_partitioned_topic *none;
    FAILS(PELTON_REFUSED, "too few",
          pelton_partitioned_topic_open(q.engine, "none", 0, NULL, &none, &error));
    pelton_partitioned_topic *split;
    pelton_topic *whole;
    OK(pelton_partitioned_topic_open(q.engine, "split", 1, NULL, &split, &error));
    FAILS(PELTON_REFUSED, "it has partitions",
          pelton_topic_open(q.engine, "split", NULL, &whole, &error));
    pelton_partitioned_topic_close(split);
    close_queue(q);
    FAILS(PELTON_CLOSED, "closed", pelton_sender_store(sender, "a", 1, NULL, NULL, &error));
    pelton_sender_close(sender);
}
