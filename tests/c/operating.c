// Policies, monitoring, logs, backups and shutdown.
#include <semaphore.h>

#include "check.h"

static bool policy_has(queue q, const char *part) {
    char *json;
    OK(pelton_topic_policy(q.topic, &json, &error));
    return contained(json, part);
}

static void policies_merge(queue q) {
    OK(pelton_topic_update_policy(
        q.topic, "{\"messageTTL\":900,\"deadLetter\":{\"maxDeliveries\":7}}", &error));
    OK(pelton_topic_update_policy(q.topic, "{\"deadLetter\":{\"maxRedeliverCount\":5}}", &error));
    CHECK(policy_has(q, "\"messageTTL\":900") && policy_has(q, "\"maxDeliveries\":7") &&
          policy_has(q, "\"maxRedeliverCount\":5"));
    OK(pelton_topic_update_policy(q.topic, "{\"messageTTL\":null,\"deadLetter\":null}", &error));
    CHECK(policy_has(q, "\"messageTTL\":0") && !policy_has(q, "deadLetter"));
}

// docs/embedding/C.md lists the names that differ from those of the admin API.
static void policies_have_the_names_of_the_guide(queue q) {
    CHECK(policy_has(q, "\"delayedDeliveryEnabled\""));
    CHECK(policy_has(q, "\"delayedDeliveryMaxDelayInMillis\""));
    CHECK(policy_has(q, "\"maxUnackedMessagesPerConsumer\""));
    CHECK(policy_has(q, "\"maxUnackedMessagesPerSubscription\""));
}

static void reports_name_what_exists(queue q) {
    char *text;
    OK(pelton_engine_health(q.engine, &error));
    OK(pelton_topic_create_subscription(q.topic, "audit", "earliest", &error));
    OK(pelton_engine_explain(q.engine, &text, &error));
    CHECK(contained(text, "\"subscription\":\"audit\""));
    OK(pelton_engine_metrics(q.engine, &text, &error));
    CHECK(contained(text, "subscription=\"audit\""));
    OK(pelton_engine_topics(q.engine, &text, &error));
    CHECK(contained(text, "\"durability\":\"synced\""));
    OK(pelton_topic_unsubscribe(q.topic, "audit", &error));
    OK(pelton_topic_subscriptions(q.topic, &text, &error));
    CHECK(!contained(text, "audit"));
}

static void on_log(void *logged, int32_t level, const char *event, const char *text) {
    CHECK(level <= PELTON_LOG_WARN);
    if (strcmp(event, "dead_letter") == 0) {
        CHECK(level == PELTON_LOG_WARN && strstr(text, "unread") != NULL);
        FAILS(PELTON_BUSY, "itself", pelton_set_log_callback(NULL, NULL, 0, &error));
        sem_post(logged);
    }
}

static void a_warning_reaches_the_callback(queue q) {
    queue unread = {0};
    sem_t logged;
    sem_init(&logged, 0, 0);
    INVALID("max_level", pelton_set_log_callback(on_log, &logged, 9, &error));
    OK(pelton_set_log_callback(on_log, &logged, PELTON_LOG_WARN, &error));
    OK(pelton_topic_open(q.engine, "unread", NULL, &unread.topic, &error));
    OK(pelton_producer_open(unread.topic, NULL, &unread.producer, &error));
    store(unread, "x", NULL);
    OK(pelton_consumer_open(unread.topic, "late", NULL, &unread.consumer, &error));
    pelton_message message = receive(unread, "x");
    OK(pelton_reject(&message));
    CHECK(sem_wait(&logged) == 0);
    OK(pelton_set_log_callback(NULL, NULL, 0, &error));
    FAILS(PELTON_BUSY, "close", pelton_engine_delete_topic(q.engine, "unread", &error));
    close_queue(unread);
    OK(pelton_engine_delete_topic(q.engine, "unread", &error));
}

static void a_backup_has_the_backlog(queue q) {
    store(q, "a", NULL);
    store(q, "b", NULL);
    consume(q, "a");
    OK(pelton_consumer_flush_acks(q.consumer, &error));
    OK(pelton_engine_backup(q.engine, "copy", &error));
    INVALID("copy", pelton_engine_backup(q.engine, "copy", &error));
    queue copy = open_queue("copy", NULL);
    consume(copy, "b");
    close_queue(copy);
    consume(q, "b");
}

static void a_shutdown_closes_the_handles(queue q) {
    pelton_message message = {0};
    store(q, "c", NULL);
    store(q, "d", NULL);
    pelton_message late[] = {receive(q, "c"), receive(q, "d")};
    OK(pelton_engine_shutdown(q.engine, PELTON_FOREVER, &error));
    CHECK(pelton_ack(&late[0]) == PELTON_CLOSED);
    FAILS(PELTON_CLOSED, "unacknowledged", pelton_ack_many(&late[1], 1, &error));
    FAILS(PELTON_CLOSED, "shard 0", pelton_engine_health(q.engine, &error));
    FAILS(PELTON_CLOSED, "closed", pelton_send(q.producer, "x", 1, 0, NULL, &error));
    FAILS(PELTON_CLOSED, "closed", pelton_recv(q.consumer, PELTON_FOREVER, &message, &error));
    FAILS(PELTON_CLOSED, "closed", pelton_topic_terminate(q.topic, &error));
}

int main(void) {
    queue q = open_queue("data", NULL);
    policies_merge(q);
    policies_have_the_names_of_the_guide(q);
    reports_name_what_exists(q);
    a_warning_reaches_the_callback(q);
    a_backup_has_the_backlog(q);
    a_shutdown_closes_the_handles(q);
    close_queue(q);
}
