// Handles close in any order, and messages, receipts and replies outlive them.
#include <pthread.h>

#include "check.h"

enum { ENGINE, TOPIC, PRODUCER, CONSUMER, NOTIFIER, HANDLES };
constexpr int ORDERS = 120;

// It races with the closes.
static void *read_and_ack(void *argument) {
    pelton_message *message = argument;
    CHECK(equals(message->data, message->size, "held"));
    pelton_status status = pelton_ack(message);
    CHECK(status == PELTON_OK || status == PELTON_CLOSED);
    return NULL;
}

static void close_one(queue q, pelton_notifier *notifier, int handle) {
    pelton_engine_close(handle == ENGINE ? q.engine : NULL);
    pelton_topic_close(handle == TOPIC ? q.topic : NULL);
    pelton_producer_close(handle == PRODUCER ? q.producer : NULL);
    pelton_consumer_close(handle == CONSUMER ? q.consumer : NULL);
    pelton_notifier_close(handle == NOTIFIER ? notifier : NULL);
}

static void close_in_order(const char *dir, int order) {
    queue q = open_queue(dir, PAIRS("non_durable", "true"));
    pelton_notifier *notifier;
    pelton_receipt receipt = {0};
    pelton_reply reply = {0};
    OK(pelton_notifier_open(&notifier, &error));
    OK(pelton_topic_create_subscription(q.topic, "keeps", "latest", &error));
    OK(pelton_send(q.producer, "held", 4, HOUR, &receipt, &error));
    OK(pelton_send_request(q.producer, "held", 4, NULL, HOUR, HOUR, &reply, &error));
    pelton_message during = receive(q, "held"), after = receive(q, "held"), none = {0};
    AGAIN(pelton_poll_recv(q.consumer, notifier, &none, &error));
    AGAIN(pelton_poll_reply(&reply, notifier, &error));

    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, read_and_ack, &during) == 0);
    int open[] = {ENGINE, TOPIC, PRODUCER, CONSUMER, NOTIFIER};
    for (int left = HANDLES; left > 0; order /= left--) {
        close_one(q, notifier, open[order % left]);
        open[order % left] = open[left - 1];
    }
    CHECK(pthread_join(thread, NULL) == 0);

    CHECK(equals(after.data, after.size, "held"));
    CHECK(pelton_ack(&after) == PELTON_CLOSED);
    OK(pelton_receipt_wait(&receipt, 0, NULL, &error));
    FAILS(PELTON_UNKNOWN, "closed", pelton_reply_wait(&reply, HOUR, &error));
    pelton_receipt_drop(&receipt);
    pelton_reply_drop(&reply);
}

int main(void) {
    for (int order = 0; order < ORDERS; order++) {
        close_in_order(NULL, order);
        if (order < HANDLES) {
            close_in_order("data", order);
        }
    }
}
