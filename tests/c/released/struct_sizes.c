// Passes each struct that the library writes, with the size that it has in the header of 0.7.0.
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

int main(void) {
    pelton_engine *engine;
    pelton_topic *topic;
    pelton_producer *producer;
    pelton_consumer *consumer;
    const char *options[] = {"shards", "2", NULL};
    assert(pelton_engine_open("orders.data", options, &engine, NULL) == PELTON_OK);
    assert(pelton_topic_open(engine, "orders", NULL, &topic, NULL) == PELTON_OK);
    assert(pelton_consumer_open(topic, "billing", NULL, &consumer, NULL) == PELTON_OK);
    assert(pelton_producer_open(topic, NULL, &producer, NULL) == PELTON_OK);

    GUARDED(pelton_attributes) attributes = {.guard = GUARD};
    GUARDED(pelton_receipt) receipt = {.guard = GUARD};
    GUARDED(pelton_message) message = {.guard = GUARD};
    GUARDED(pelton_info) info = {.guard = GUARD};
    GUARDED(pelton_reply) reply = {.guard = GUARD};
    attributes.it = (pelton_attributes){
        .size = sizeof attributes.it, .key = "k", .key_size = 1, .event_time_ms = 7};
    info.it.size = sizeof info.it;
    const pelton_batch_item item = {"espresso", 8, &attributes.it};
    pelton_position position;
    assert(pelton_recv(consumer, 0, &message.it, NULL) == PELTON_AGAIN);
    assert(pelton_send_batch(producer, &item, 1, PELTON_FOREVER, &receipt.it, NULL) == PELTON_OK);
    assert(pelton_receipt_wait(&receipt.it, PELTON_FOREVER, &position, NULL) == PELTON_OK);
    assert(pelton_recv(consumer, PELTON_FOREVER, &message.it, NULL) == PELTON_OK);
    assert(message.it.size == 8 && memcmp(message.it.data, "espresso", 8) == 0 &&
           message.it.missed == 0);
    assert(pelton_message_info(&message.it, &info.it, NULL) == PELTON_OK);
    assert(info.it.key_size == 1 && info.it.event_time_ms == 7 &&
           info.it.position.ledger == position.ledger);
    assert(pelton_settle(&message.it, PELTON_SETTLE_ACK, NULL) == PELTON_OK);
    assert(pelton_ack(&message.it) == PELTON_INVALID);
    assert(pelton_send_request(producer, "x", 1, NULL, PELTON_FOREVER, 1, &reply.it, NULL) ==
           PELTON_OK);
    assert(pelton_reply_wait(&reply.it, PELTON_FOREVER, NULL) == PELTON_UNKNOWN);
    pelton_reply_drop(&reply.it);
    pelton_receipt_drop(&receipt.it);
    assert(receipt.guard == GUARD && message.guard == GUARD && info.guard == GUARD &&
           reply.guard == GUARD);

    pelton_producer_close(producer);
    pelton_consumer_close(consumer);
    pelton_topic_close(topic);
    pelton_engine_close(engine);
}
