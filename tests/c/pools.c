// A pool with a thread for each worker, and one with limits by key.
#include <pthread.h>

#include "check.h"

enum { WORKERS = 4, JOBS = 100 };

typedef struct {
    pthread_t thread;
    pelton_pool *pool;
    int jobs;
} worker;

static void *work(void *argument) {
    worker *self = argument;
    pelton_message job = {0};
    while (pelton_pool_recv(self->pool, PELTON_FOREVER, &job, NULL) == PELTON_OK) {
        self->jobs++;
        OK(pelton_ack(&job));
    }
    pelton_pool_close(self->pool);
    return NULL;
}

static void workers_share_the_jobs(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_pool *pool = NULL;
    INVALID("Shared",
            pelton_pool_open(q.topic, "workers", PAIRS("kind", "failover"), &pool, &error));
    OK(pelton_pool_open(q.topic, "workers", NULL, &pool, &error));
    worker workers[WORKERS] = {0};
    for (int i = 0; i < WORKERS; i++) {
        OK(pelton_pool_clone(pool, &workers[i].pool, &error));
        CHECK(pthread_create(&workers[i].thread, NULL, work, &workers[i]) == 0);
    }
    for (int i = 0; i < JOBS; i++) {
        store(q, "job", NULL);
    }
    OK(pelton_topic_terminate(q.topic, &error));
    int jobs = 0;
    for (int i = 0; i < WORKERS; i++) {
        CHECK(pthread_join(workers[i].thread, NULL) == 0);
        jobs += workers[i].jobs;
    }
    CHECK(jobs == JOBS);

    pelton_message job = {0};
    OK(pelton_pool_seek(pool, "earliest", &error));
    OK(pelton_pool_recv(pool, HOUR, &job, &error));
    OK(pelton_pool_stop(pool, &error));
    OK(pelton_ack(&job));
    CHECK(pelton_pool_recv(pool, 0, &job, NULL) == PELTON_CLOSED);
    OK(pelton_pool_flush_acks(pool, &error));
    pelton_pool_close(pool);
    close_queue(q);
}

static void keys_have_limits(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_pool *pool = NULL;
    INVALID("zero", pelton_pool_open(q.topic, "w", PAIRS("key_concurrency", "0"), &pool, &error));
    INVALID("keyed", pelton_pool_open(q.topic, "w", PAIRS("key_rate", "1/1s"), &pool, &error));
    INVALID("10/1s", pelton_pool_open(q.topic, "w", PAIRS("key_rate", "1/5ms"), &pool, &error));
    const char *const options[] = {"key_concurrency", "3", "key_rate", "1/1h,2", NULL};
    OK(pelton_pool_open(q.topic, "w", options, &pool, &error));
    const pelton_attributes keyed = {.size = sizeof keyed, .key = "a", .key_size = 1};
    pelton_message jobs[3] = {0};
    for (int i = 0; i < 3; i++) {
        store(q, "job", &keyed);
    }
    OK(pelton_pool_recv(pool, HOUR, &jobs[0], &error));
    OK(pelton_pool_recv(pool, HOUR, &jobs[1], &error));
    CHECK(pelton_pool_recv(pool, 1000000, &jobs[2], NULL) == PELTON_AGAIN);
    OK(pelton_ack(&jobs[0]));
    OK(pelton_ack(&jobs[1]));
    pelton_pool_close(pool);
    close_queue(q);
}

static pelton_message next_job(pelton_pool *pool, const char *text) {
    pelton_message job = {0};
    OK(pelton_pool_recv(pool, HOUR, &job, &error));
    check(equals(job.data, job.size, text), text, __FILE__, __LINE__);
    return job;
}

static void a_key_is_steered(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_pool *pool = NULL;
    const char *const options[] = {"key_concurrency", "1", "redelivery_backoff", "1h,1h", NULL};
    OK(pelton_pool_open(q.topic, "w", options, &pool, &error));
    OK(pelton_topic_set_key_paused(q.topic, "w", "a", 1, PELTON_FOREVER, &error));
    OK(pelton_topic_set_key_concurrency(q.topic, "w", "a", 1, 3, &error));
    OK(pelton_topic_set_key_rate(q.topic, "w", "a", 1, "1/1h,2", &error));
    INVALID("10/1s", pelton_topic_set_key_rate(q.topic, "w", "a", 1, "5", &error));
    FAILS(PELTON_REFUSED, "keyed",
          pelton_topic_set_key_paused(q.topic, "billing", "a", 1, HOUR, &error));
    const pelton_attributes keyed = {.size = sizeof keyed, .key = "a", .key_size = 1};
    const pelton_position first = store(q, "first", &keyed);
    const pelton_position second = store(q, "second", &keyed);
    store(q, "third", &keyed);
    store(q, "free", NULL);
    pelton_message job = next_job(pool, "free");
    OK(pelton_ack(&job));

    char *json = NULL;
    char next[64];
    CHECK(snprintf(next, sizeof next, "%llu:%llu:0", (unsigned long long)second.ledger,
                   (unsigned long long)second.entry) > 0);
    OK(pelton_topic_peek(q.topic, "w", "a", 1, NULL, 1, &json, &error));
    CHECK(strstr(json, next) != NULL && contained(json, "\"payload\":\"first\""));
    OK(pelton_topic_peek(q.topic, "w", NULL, 0, next, 9, &json, &error));
    CHECK(strstr(json, "first") == NULL && contained(json, "\"next\":null"));
    INVALID("`next`", pelton_topic_peek(q.topic, "w", NULL, 0, "x", 9, &json, &error));

    OK(pelton_topic_set_key_paused(q.topic, "w", "a", 1, 0, &error));
    pelton_message failing = next_job(pool, "first");
    pelton_message running = next_job(pool, "second");
    CHECK(pelton_pool_recv(pool, MILLISECOND, &job, NULL) == PELTON_AGAIN);
    OK(pelton_topic_set_key_rate(q.topic, "w", "a", 1, NULL, &error));
    job = next_job(pool, "third");
    OK(pelton_ack(&job));
    OK(pelton_ack(&running));
    OK(pelton_nack(&failing));

    uint64_t retried = 0;
    OK(pelton_topic_set_paused(q.topic, "w", PELTON_FOREVER, &error));
    INVALID("either", pelton_topic_retry_now(q.topic, "w", "a", 1, &first, &retried, &error));
    OK(pelton_topic_retry_now(q.topic, "w", NULL, 0, &first, &retried, &error));
    CHECK(retried == 1 && pelton_pool_recv(pool, MILLISECOND, &job, NULL) == PELTON_AGAIN);
    OK(pelton_topic_set_paused(q.topic, "w", MILLISECOND, &error));
    job = next_job(pool, "first");
    OK(pelton_ack(&job));
    pelton_pool_close(pool);
    close_queue(q);
}

int main(void) {
    workers_share_the_jobs();
    keys_have_limits();
    a_key_is_steered();
    return 0;
}
