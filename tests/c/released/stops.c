// Uses what 0.7.0 added, with that release's header. It must run with every later library.
#include <assert.h>

#include "pelton.h"

int main(void) {
    pelton_engine *engine;
    pelton_topic *topic;
    pelton_stop *stop;
    pelton_consumer *consumer;
    pelton_pool *pool;
    assert(pelton_engine_open("stops.data", NULL, &engine, NULL) == PELTON_OK);
    assert(pelton_topic_open(engine, "orders", NULL, &topic, NULL) == PELTON_OK);
    assert(pelton_stop_open(&stop, NULL) == PELTON_OK);
    assert(pelton_consumer_open_with_stop(topic, "one", NULL, stop, &consumer, NULL) == PELTON_OK);
    assert(pelton_pool_open_with_stop(topic, "workers", NULL, stop, &pool, NULL) == PELTON_OK);

    pelton_message message = {0};
    assert(pelton_stop_signal(stop, NULL) == PELTON_OK);
    assert(pelton_recv(consumer, PELTON_FOREVER, &message, NULL) == PELTON_STOPPED);
    assert(pelton_pool_recv(pool, PELTON_FOREVER, &message, NULL) == PELTON_STOPPED);

    pelton_stop_close(stop);
    pelton_pool_close(pool);
    pelton_consumer_close(consumer);
    pelton_topic_close(topic);
    pelton_engine_close(engine);
}
