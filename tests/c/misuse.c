// The mistakes that a debug build detects. In a release build they corrupt memory.
#include <pthread.h>

#include "check.h"

static void only_one_copy_of_a_message_is_settled(queue q) {
    store(q, "a", NULL);
    pelton_message message = receive(q, "a"), copy = message;
    OK(pelton_ack(&copy));
    CHECK(pelton_ack(&message) == PELTON_INVALID);
    INVALID("already settled", pelton_settle(&message, PELTON_SETTLE_NACK, &error));
    OK(pelton_message_drop(&message));
}

// The flush of the first thread waits for the quota. The second is refused, and lifts the quota.
static void *flush(void *argument) {
    const queue *q = argument;
    const pelton_status status = pelton_flush(q->producer, HOUR, &error);
    if (status != PELTON_OK) {
        FAILS(PELTON_BUSY, "another thread", status);
        consume(*q, "fills the quota");
    }
    return status == PELTON_OK ? NULL : argument;
}

static void only_one_thread_enters_a_producer(queue q) {
    OK(pelton_topic_update_policy(q.topic, "{\"backlogQuota\": {\"limitSize\": 1}}", &error));
    store(q, "fills the quota", NULL);
    OK(pelton_send(q.producer, "held", 4, HOUR, NULL, &error));
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, flush, &q) == 0);
    void *ours = flush(&q), *theirs;
    CHECK(pthread_join(thread, &theirs) == 0 && ours != theirs);
}

int main(void) {
    const queue q = open_queue(NULL, NULL);
    only_one_copy_of_a_message_is_settled(q);
    only_one_thread_enters_a_producer(q);
    close_queue(q);
}
