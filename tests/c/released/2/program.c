// A program that calls what 0.5.0 added, built with that release's header. It must run with every
// later library, so neither file may change.
#include <assert.h>
#include <string.h>

#include "pelton.h"

// The library is not instrumented, so a word after each struct shows a write beyond its end.
#define GUARD 0x1234
#define GUARDED(type)                                                                              \
    struct {                                                                                       \
        type it;                                                                                   \
        uint64_t guard;                                                                            \
    }

static void finish(pelton_pool *pool, const char *job) {
    GUARDED(pelton_message) message = {.guard = GUARD};
    assert(pelton_pool_recv(pool, PELTON_FOREVER, &message.it, NULL) == PELTON_OK);
    assert(message.it.size == strlen(job) && memcmp(message.it.data, job, strlen(job)) == 0);
    assert(pelton_ack(&message.it) == PELTON_OK);
    assert(message.guard == GUARD);
}

static void run_keyed_jobs(const pelton_topic *topic, const pelton_sender *sender) {
    pelton_pool *pool;
    pelton_pool *worker;
    const char *options[] = {"kind", "key_shared", NULL};
    assert(pelton_pool_open(topic, "workers", options, &pool, NULL) == PELTON_OK);
    assert(pelton_pool_clone(pool, &worker, NULL) == PELTON_OK);

    GUARDED(pelton_receipt) receipt = {.guard = GUARD};
    GUARDED(pelton_position) position = {.guard = GUARD};
    const pelton_attributes key = {.size = sizeof key, .key = "k", .key_size = 1};
    assert(pelton_sender_send(sender, "first", 5, &key, PELTON_FOREVER, &receipt.it, NULL) ==
           PELTON_OK);
    assert(pelton_sender_flush(sender, PELTON_FOREVER, NULL) == PELTON_OK);
    assert(pelton_sender_store(sender, "second", 6, &key, &position.it, NULL) == PELTON_OK);
    pelton_receipt_drop(&receipt.it);
    assert(receipt.guard == GUARD && position.guard == GUARD);

    finish(pool, "first");
    finish(worker, "second");
    assert(pelton_pool_flush_acks(pool, NULL) == PELTON_OK);
    assert(pelton_pool_seek(pool, "latest", NULL) == PELTON_OK);
    assert(pelton_pool_stop(pool, NULL) == PELTON_OK);
    pelton_message message = {0};
    assert(pelton_pool_recv(worker, PELTON_FOREVER, &message, NULL) == PELTON_CLOSED);
    pelton_pool_close(worker);
    pelton_pool_close(pool);
}

int main(void) {
    pelton_engine *engine;
    pelton_topic *topic;
    pelton_sender *sender;
    pelton_sender *clone;
    const char *in_memory[] = {"durability", "memory", NULL};
    assert(pelton_engine_open("pools.data", NULL, &engine, NULL) == PELTON_OK);
    assert(pelton_topic_open(engine, "jobs", in_memory, &topic, NULL) == PELTON_OK);
    assert(pelton_topic_reserve(topic, 1 << 20, NULL) == PELTON_OK);
    assert(pelton_sender_open(topic, NULL, &sender, NULL) == PELTON_OK);
    assert(pelton_sender_clone(sender, &clone, NULL) == PELTON_OK);
    pelton_sender_close(sender);
    run_keyed_jobs(topic, clone);
    pelton_sender_close(clone);
    pelton_topic_close(topic);

    pelton_partitioned_topic *parts;
    assert(pelton_partitioned_topic_open(engine, "parts", 1, NULL, &parts, NULL) == PELTON_OK);
    assert(pelton_sender_open_partitioned(parts, NULL, &sender, NULL) == PELTON_OK);
    assert(pelton_topic_open(engine, "parts-partition-0", NULL, &topic, NULL) == PELTON_OK);
    run_keyed_jobs(topic, sender);
    pelton_sender_close(sender);
    pelton_topic_close(topic);
    pelton_partitioned_topic_close(parts);
    pelton_engine_close(engine);
}
