// A program that uses what 0.6.0 added, built with that release's header. It must run with every
// later library, so neither file may change.
#include <assert.h>
#include <string.h>

#include "pelton.h"

int main(void) {
    pelton_engine *engine;
    pelton_topic *topic;
    pelton_pool *pool;
    pelton_sender *sender;
    const char *options[] = {"key_concurrency", "2", "key_rate", "1000/1s", NULL};
    assert(pelton_engine_open("keys.data", NULL, &engine, NULL) == PELTON_OK);
    assert(pelton_topic_open(engine, "jobs", NULL, &topic, NULL) == PELTON_OK);
    assert(pelton_pool_open(topic, "workers", options, &pool, NULL) == PELTON_OK);
    assert(pelton_sender_open(topic, NULL, &sender, NULL) == PELTON_OK);

    const pelton_attributes key = {.size = sizeof key, .key = "k", .key_size = 1};
    pelton_message message = {0};
    assert(pelton_sender_store(sender, "job", 3, &key, NULL, NULL) == PELTON_OK);
    assert(pelton_pool_recv(pool, PELTON_FOREVER, &message, NULL) == PELTON_OK);
    assert(pelton_postpone(&message, 1000, NULL) == PELTON_OK);
    assert(pelton_pool_recv(pool, PELTON_FOREVER, &message, NULL) == PELTON_OK);
    assert(message.size == 3 && memcmp(message.data, "job", 3) == 0);
    assert(pelton_ack(&message) == PELTON_OK);

    pelton_sender_close(sender);
    pelton_pool_close(pool);
    pelton_topic_close(topic);
    pelton_engine_close(engine);
}
