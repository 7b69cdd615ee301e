// Each PELTON_AGAIN of a poll is followed by a wake-up. A lost one hangs the test.
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "check.h"

enum { MESSAGES = 500000 };

static pelton_notifier *notifier;
static sem_t burst_received;

static bool ends_burst(uint32_t number) { return number % 251 < 3 || number % 97 == 0; }

// A later message would hide a lost wake-up, so each burst waits until the previous one is
// received.
static void *send_bursts(void *producer) {
    for (uint32_t i = 0; i < MESSAGES; i++) {
        OK(pelton_send(producer, &i, sizeof i, PELTON_FOREVER, NULL, &error));
        CHECK(!ends_burst(i) || sem_wait(&burst_received) == 0);
    }
    return NULL;
}

static void bursts_arrive(uint32_t events) {
    queue q = open_queue(NULL, NULL);
    const int epoll = epoll_create1(0);
    struct epoll_event event = {.events = events};
    pthread_t thread;
    CHECK(epoll_ctl(epoll, EPOLL_CTL_ADD, pelton_notifier_fd(notifier), &event) == 0);
    CHECK(pthread_create(&thread, NULL, send_bursts, q.producer) == 0);
    for (uint32_t next = 0; next < MESSAGES;) {
        pelton_message message = {0};
        OK(pelton_notifier_clear(notifier));
        while (pelton_poll_recv(q.consumer, notifier, &message, &error) == PELTON_OK) {
            CHECK(*(const uint32_t *)message.data == next);
            OK(pelton_ack(&message));
            CHECK(!ends_burst(next++) || sem_post(&burst_received) == 0);
        }
        CHECK(error == NULL && (next == MESSAGES || epoll_wait(epoll, &event, 1, -1) == 1));
    }
    CHECK(pthread_join(thread, NULL) == 0);
    close(epoll);
    close_queue(q);
}

static bool is_readable(int timeout_ms) {
    struct pollfd fd = {pelton_notifier_fd(notifier), POLLIN, 0};
    return poll(&fd, 1, timeout_ms) == 1;
}

// Repeats a poll that has returned PELTON_AGAIN, each time after a wake-up.
#define AWAIT(call)                                                                                \
    do {                                                                                           \
        CHECK(is_readable(-1));                                                                    \
        OK(pelton_notifier_clear(notifier));                                                       \
    } while ((call) == PELTON_AGAIN)

// Returns a queue whose producer is full and held by a quota, and the receipt of its last message.
static queue open_full(pelton_receipt *last) {
    queue q = open_queue(NULL, NULL);
    OK(pelton_topic_update_policy(q.topic, "{\"backlogQuota\":{\"limitSize\":1}}", &error));
    store(q, "over the quota", NULL);
    pelton_receipt next = {0};
    while (pelton_send(q.producer, "x", 1, 0, &next, &error) == PELTON_OK) {
        pelton_receipt_drop(last);
        *last = next;
        next = (pelton_receipt){0};
    }
    OK(pelton_notifier_clear(notifier));
    return q;
}

static void a_full_queue_times_out(void) {
    pelton_receipt receipt = {0};
    pelton_reply reply = {0};
    const pelton_batch_item item = {"x", 1, NULL};
    void *data;
    queue q = open_full(&receipt);
    for (uint64_t timeout = 0; timeout <= MILLISECOND; timeout += MILLISECOND) {
        AGAIN(pelton_send(q.producer, "x", 1, timeout, NULL, &error));
        AGAIN(pelton_send_batch(q.producer, &item, 1, timeout, NULL, &error));
        AGAIN(pelton_claim(q.producer, NULL, 0, 1, timeout, &data, &error));
        AGAIN(pelton_send_request(q.producer, "x", 1, NULL, timeout, HOUR, &reply, &error));
        AGAIN(pelton_receipt_wait(&receipt, timeout, NULL, &error));
        AGAIN(pelton_flush(q.producer, timeout, &error));
    }
    FAILS(PELTON_UNKNOWN, "NOT clean", pelton_engine_shutdown(q.engine, HOUR, &error));
    pelton_receipt_drop(&receipt);
    close_queue(q);
}

enum wait { ROOM, FLUSH, RECEIPT };

static pelton_status poll_for(enum wait wait, queue q, pelton_receipt *receipt) {
    if (wait == RECEIPT) {
        return pelton_poll_receipt(receipt, notifier, NULL, &error);
    }
    return (wait == ROOM ? pelton_poll_ready : pelton_poll_flush)(q.producer, notifier, &error);
}

static void a_held_producer_is_woken(enum wait wait) {
    pelton_receipt receipt = {0};
    queue q = open_full(&receipt);
    AGAIN(poll_for(wait, q, &receipt));
    OK(pelton_topic_update_policy(q.topic, "{\"backlogQuota\":null}", &error));
    AWAIT(poll_for(wait, q, &receipt));
    OK(pelton_send(q.producer, "x", 1, 0, NULL, &error));
    pelton_receipt_drop(&receipt);
    close_queue(q);
}

static void a_reply_and_a_shutdown_wake(void) {
    queue q = open_queue(NULL, NULL);
    pelton_reply reply = {0};
    OK(pelton_send_request(q.producer, "price", 5, NULL, HOUR, HOUR, &reply, &error));
    pelton_message message = receive(q, "price");
    OK(pelton_notifier_clear(notifier));
    CHECK(!is_readable(0));
    AGAIN(pelton_poll_reply(&reply, notifier, &error));
    OK(pelton_message_reply(&message, "3", 1, &error));
    AWAIT(pelton_poll_reply(&reply, notifier, &error));
    CHECK(equals(reply.data, reply.size, "3"));
    pelton_reply_drop(&reply);
    OK(pelton_ack(&message));

    AGAIN(pelton_poll_recv(q.consumer, notifier, &message, &error));
    OK(pelton_engine_shutdown(q.engine, HOUR, &error));
    AWAIT(pelton_poll_recv(q.consumer, notifier, &message, &error));
    CHECK(take_error("closed"));
    close_queue(q);
}

static void a_backlog_starves_no_other_consumer(void) {
    static const pelton_batch_item items[5000];
    queue queues[] = {open_queue(NULL, NULL), open_queue(NULL, NULL)};
    int received[] = {0, 0};
    for (int i = 0; i < 2; i++) {
        // Once its first message has arrived, the rest of a batch is there too.
        OK(pelton_send_batch(queues[i].producer, items, 5000, HOUR, NULL, &error));
        consume(queues[i], "");
    }
    for (int turn = 0; turn < 10; turn++) {
        pelton_message message = {0};
        OK(pelton_notifier_clear(notifier));
        while (pelton_poll_recv(queues[turn % 2].consumer, notifier, &message, &error) ==
               PELTON_OK) {
            OK(pelton_ack(&message));
            received[turn % 2]++;
        }
        CHECK(is_readable(0));
    }
    for (int i = 0; i < 2; i++) {
        CHECK(received[i] > 0 && received[i] <= 5 * 128);
        close_queue(queues[i]);
    }
}

int main(void) {
    OK(pelton_notifier_open(&notifier, &error));
    sem_init(&burst_received, 0, 0);
    a_full_queue_times_out();
    a_held_producer_is_woken(ROOM);
    a_held_producer_is_woken(FLUSH);
    a_held_producer_is_woken(RECEIPT);
    a_reply_and_a_shutdown_wake();
    a_backlog_starves_no_other_consumer();
    bursts_arrive(EPOLLIN);
    bursts_arrive(EPOLLIN | EPOLLET);
    pelton_notifier_close(notifier);
}
