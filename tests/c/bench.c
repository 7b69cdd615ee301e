// The C side of bench.py. Keep its loops the same as those of crates/c/examples/rust_bench.rs.
//
// Usage: bench cycle|stream|round_trip MESSAGES
#include <pthread.h>
#include <time.h>

#include "check.h"

enum { BURST = 100 };

static const char payload[64] = {7};
static size_t messages;
static queue there, back;

static queue open_topic(const pelton_engine *engine, const char *name) {
    queue q = {0};
    OK(pelton_topic_open(engine, name, NULL, &q.topic, &error));
    OK(pelton_consumer_open(q.topic, "bench", NULL, &q.consumer, &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    return q;
}

static inline void send_one(pelton_producer *producer) {
    CHECK(pelton_send(producer, payload, sizeof payload, PELTON_FOREVER, NULL, &error) ==
          PELTON_OK);
}

static inline void receive_one(pelton_consumer *consumer, pelton_message *message) {
    CHECK(pelton_recv(consumer, PELTON_FOREVER, message, &error) == PELTON_OK);
    CHECK(message->size == sizeof payload && *(const char *)message->data == payload[0]);
    CHECK(pelton_ack(message) == PELTON_OK);
}

static double now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e9 + (double)now.tv_nsec;
}

// Callgrind counts the instructions of this function.
__attribute__((noinline)) static void counted_burst(queue q) {
    pelton_message message = {0};
    for (int i = 0; i < BURST; i++) {
        send_one(q.producer);
    }
    for (int i = 0; i < BURST; i++) {
        receive_one(q.consumer, &message);
    }
}

static void cycle(void) {
    for (size_t i = 0; i < messages / BURST; i++) {
        counted_burst(there);
        // Valgrind runs one thread at a time. This wait lets the shard refill the tail.
        OK(pelton_consumer_flush_acks(there.consumer, &error));
    }
}

static void *send_all(void *producer) {
    for (size_t i = 0; i < messages; i++) {
        send_one(producer);
    }
    return NULL;
}

// Prints messages per second.
static void stream(void) {
    pelton_message message = {0};
    pthread_t thread;
    const double start = now_ns();
    CHECK(pthread_create(&thread, NULL, send_all, there.producer) == 0);
    for (size_t i = 0; i < messages; i++) {
        receive_one(there.consumer, &message);
    }
    CHECK(pthread_join(thread, NULL) == 0);
    printf("%f\n", (double)messages * 1e9 / (now_ns() - start));
}

static void *echo(void *producer) {
    pelton_message message = {0};
    for (size_t i = 0; i < messages; i++) {
        receive_one(there.consumer, &message);
        send_one(producer);
    }
    return NULL;
}

static int compare(const void *left, const void *right) {
    const double difference = *(const double *)left - *(const double *)right;
    return (difference > 0) - (difference < 0);
}

// Prints the median in nanoseconds.
static void round_trip(const pelton_engine *engine) {
    back = open_topic(engine, "back");
    pelton_message message = {0};
    pthread_t thread;
    double *times = calloc(messages, sizeof *times);
    CHECK(times != NULL && pthread_create(&thread, NULL, echo, back.producer) == 0);
    for (size_t i = 0; i < messages; i++) {
        const double start = now_ns();
        send_one(there.producer);
        receive_one(back.consumer, &message);
        times[i] = now_ns() - start;
    }
    CHECK(pthread_join(thread, NULL) == 0);
    qsort(times, messages, sizeof *times, compare);
    printf("%f\n", times[messages / 2]);
    free(times);
    close_queue(back);
}

int main(int argc, char **argv) {
    CHECK(argc == 3);
    messages = strtoul(argv[2], NULL, 10);
    pelton_engine *engine;
    OK(pelton_engine_open_in_memory(NULL, &engine, &error));
    there = open_topic(engine, "there");
    if (strcmp(argv[1], "cycle") == 0) {
        cycle();
    } else if (strcmp(argv[1], "stream") == 0) {
        stream();
    } else {
        CHECK(strcmp(argv[1], "round_trip") == 0);
        round_trip(engine);
    }
    close_queue(there);
    pelton_engine_close(engine);
}
