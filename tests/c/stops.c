// A stop that ends the receives of consumers and pools.
#include <poll.h>
#include <pthread.h>

#include "check.h"

static void *wait_in_consumer(void *consumer) {
    pelton_message message = {0};
    FAILS(PELTON_STOPPED, "stop", pelton_recv(consumer, PELTON_FOREVER, &message, &error));
    return NULL;
}

static void *wait_in_pool(void *pool) {
    pelton_message message = {0};
    FAILS(PELTON_STOPPED, "stop", pelton_pool_recv(pool, PELTON_FOREVER, &message, &error));
    return NULL;
}

static bool is_readable(const pelton_notifier *notifier) {
    struct pollfd descriptor = {.fd = pelton_notifier_fd(notifier), .events = POLLIN};
    return poll(&descriptor, 1, 0) == 1;
}

static void threads_and_an_event_loop_are_woken(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_stop *stop = NULL;
    pelton_consumer *blocking = NULL;
    pelton_consumer *polled = NULL;
    pelton_pool *pool = NULL;
    pelton_notifier *notifier = NULL;
    OK(pelton_stop_open(&stop, &error));
    OK(pelton_consumer_open_with_stop(q.topic, "blocking", NULL, stop, &blocking, &error));
    OK(pelton_consumer_open_with_stop(q.topic, "polled", NULL, stop, &polled, &error));
    OK(pelton_pool_open_with_stop(q.topic, "pool", NULL, stop, &pool, &error));
    OK(pelton_notifier_open(&notifier, &error));
    pthread_t threads[2];
    CHECK(pthread_create(&threads[0], NULL, wait_in_consumer, blocking) == 0);
    CHECK(pthread_create(&threads[1], NULL, wait_in_pool, pool) == 0);
    pelton_message message = {0};
    do {
        OK(pelton_notifier_clear(notifier));
        AGAIN(pelton_poll_recv(polled, notifier, &message, &error));
    } while (is_readable(notifier));

    OK(pelton_stop_signal(stop, &error));
    pelton_stop_close(stop);
    CHECK(is_readable(notifier));
    CHECK(pthread_join(threads[0], NULL) == 0 && pthread_join(threads[1], NULL) == 0);
    FAILS(PELTON_STOPPED, "stop", pelton_poll_recv(polled, notifier, &message, &error));
    store(q, "for a consumer without the stop", NULL);
    consume(q, "for a consumer without the stop");
    pelton_consumer_close(blocking);
    pelton_consumer_close(polled);
    pelton_pool_close(pool);
    pelton_notifier_close(notifier);
    close_queue(q);
}

static void prefetched_messages_go_to_the_next_consumer(void) {
    queue q = open_queue("data", NULL);
    pelton_stop *stop = NULL;
    OK(pelton_stop_open(&stop, &error));
    store(q, "a", NULL);
    store(q, "b", NULL);
    pelton_consumer_close(q.consumer);
    OK(pelton_consumer_open_with_stop(q.topic, "billing", NULL, stop, &q.consumer, &error));
    pelton_message held = receive(q, "a");
    OK(pelton_stop_signal(stop, &error));
    pelton_message rest[2] = {0};
    size_t count = 1;
    FAILS(PELTON_STOPPED, "stop", pelton_recv(q.consumer, 0, rest, &error));
    FAILS(PELTON_STOPPED, "stop", pelton_recv_many(q.consumer, HOUR, rest, 2, &count, &error));
    CHECK(count == 0);
    OK(pelton_ack(&held));
    OK(pelton_consumer_flush_acks(q.consumer, &error));
    pelton_consumer_close(q.consumer);

    OK(pelton_consumer_open_with_stop(q.topic, "billing", NULL, stop, &q.consumer, &error));
    wait_in_consumer(q.consumer);
    pelton_consumer_close(q.consumer);
    OK(pelton_consumer_open(q.topic, "billing", NULL, &q.consumer, &error));
    consume(q, "b");
    CHECK(strcmp(pelton_status_text(PELTON_STOPPED), "the stop was given") == 0);
    pelton_stop_close(stop);
    close_queue(q);
}

int main(void) {
    threads_and_an_event_loop_are_woken();
    prefetched_messages_go_to_the_next_consumer();
    return 0;
}
