// The host keeps its signals and its math functions, can fork, can call from destructors, and sees
// a panic as a status. The argument is a directory for a mapped tail.
#include <errno.h>
#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <sys/signalfd.h>
#include <sys/wait.h>
#include <unistd.h>

#include "check.h"

static void signals_stay_with_the_host(void) {
    struct sigaction before[SIGSYS + 1], after;
    for (int number = 1; number <= SIGSYS; number++) {
        CHECK(sigaction(number, NULL, &before[number]) == 0);
    }
    queue q = open_queue("signals", NULL);
    store(q, "x", NULL);
    for (int number = 1; number <= SIGSYS; number++) {
        CHECK(sigaction(number, NULL, &after) == 0 &&
              after.sa_handler == before[number].sa_handler);
    }

    // The engine's threads run already. If one of them took the signal, the process would end.
    sigset_t term, previous;
    struct signalfd_siginfo info;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    CHECK(pthread_sigmask(SIG_BLOCK, &term, &previous) == 0 && !sigismember(&previous, SIGTERM));
    const int fd = signalfd(-1, &term, 0);
    CHECK(kill(getpid(), SIGTERM) == 0);
    CHECK(read(fd, &info, sizeof info) == sizeof info && info.ssi_signo == SIGTERM);
    close(fd);
    close_queue(q);
}

// Rust's versions of these functions do not set errno.
static void math_comes_from_the_c_library(void) {
    const volatile double zero = 0;
    errno = 0;
    CHECK(isnan(sqrt(zero - 1)) && errno == EDOM);
    errno = 0;
    CHECK(isnan(fmod(1, zero)) && errno == EDOM);
}

static bool succeeds(pid_t child) {
    int status;
    return child > 0 && waitpid(child, &status, 0) == child && status == 0;
}

static void a_child_finds_its_handles_closed(void) {
    queue q = open_queue("fork", NULL);
    store(q, "before", NULL);
    const pid_t child = fork();
    if (child == 0) {
        pelton_message message = {0};
        FAILS(PELTON_CLOSED, "forked", pelton_send(q.producer, "x", 1, HOUR, NULL, &error));
        FAILS(PELTON_CLOSED, "forked", pelton_recv(q.consumer, HOUR, &message, &error));
        FAILS(PELTON_CLOSED, "forked", pelton_topic_terminate(q.topic, &error));
        FAILS(PELTON_CLOSED, "forked", pelton_engine_shutdown(q.engine, HOUR, &error));
        close_queue(q);
        _exit(0);
    }
    CHECK(succeeds(child));
    store(q, "after", NULL);
    consume(q, "before");
    consume(q, "after");
    close_queue(q);
}

// Reading a message of a mapped tail in a child is the one panic that a program can cause.
static bool panics_in_a_child(const pelton_message *message) {
    const pid_t child = fork();
    if (child == 0) {
        pelton_info info = {.size = sizeof info};
        close(STDERR_FILENO);
        _exit(pelton_message_info(message, &info, &error) != PELTON_INTERNAL ||
              !take_error("panicked"));
    }
    return succeeds(child);
}

static void a_panic_becomes_a_status(const char *dir) {
    queue q;
    OK(pelton_engine_open(dir, PAIRS("mapped_tail", "true"), &q.engine, &error));
    OK(pelton_topic_open(q.engine, "orders", PAIRS("durability", "written"), &q.topic, &error));
    OK(pelton_consumer_open(q.topic, "billing", NULL, &q.consumer, &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    // The first messages go through the shard, and not through the mapped file.
    bool has_panicked = false;
    for (int i = 0; i < 1000 && !has_panicked; i++) {
        store(q, "x", NULL);
        pelton_message message = receive(q, "x");
        has_panicked = panics_in_a_child(&message);
        OK(pelton_ack(&message));
    }
    CHECK(has_panicked);
    close_queue(q);
}

static queue late;

// Blocks on a receipt, a receive and a request, each of which uses the library's thread-locals.
static void exchange(void *unused) {
    (void)unused;
    pelton_message none = {0};
    AGAIN(pelton_recv(late.consumer, 5 * MILLISECOND, &none, &error));
    store(late, "late", NULL);
    consume(late, "late");
    OK(pelton_consumer_flush_acks(late.consumer, &error));
}

static void ignore_event(void *context, int32_t level, const char *event, const char *text) {
    (void)context, (void)level, (void)event, (void)text;
}

// Rust's runtime has a key too, and the order of keys is unspecified. So this destructor sets its
// key again, to run once more after all others.
static void exchange_and_reopen(void *key) {
    static int calls;
    exchange(NULL);
    close_queue(late);
    late = open_queue("late", NULL);
    if (++calls < 3) {
        CHECK(pthread_setspecific(*(pthread_key_t *)key, key) == 0);
    }
}

static void *exchange_until_the_thread_has_ended(void *key) {
    exchange_and_reopen(key);
    return NULL;
}

static void exchange_and_close(void) {
    exchange(NULL);
    OK(pelton_engine_shutdown(late.engine, HOUR, &error));
    close_queue(late);
}

// The destructors of a host's thread-local and static objects run after those of the library's.
static void destructors_can_use_the_library(void) {
    pthread_key_t key;
    pthread_t thread;
    late = open_queue("late", NULL);
    OK(pelton_set_log_callback(ignore_event, NULL, PELTON_LOG_DEBUG, &error));
    CHECK(pthread_key_create(&key, exchange_and_reopen) == 0);
    CHECK(pthread_create(&thread, NULL, exchange_until_the_thread_has_ended, &key) == 0);
    CHECK(pthread_join(thread, NULL) == 0);
    CHECK(atexit(exchange_and_close) == 0);
}

int main(int count, char **arguments) {
    CHECK(count == 2);
    math_comes_from_the_c_library();
    signals_stay_with_the_host();
    a_child_finds_its_handles_closed();
    a_panic_becomes_a_status(arguments[1]);
    destructors_can_use_the_library();
}
