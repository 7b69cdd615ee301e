// The library works under seccomp filters, and leaves the host's memory, calls and limits alone.
// Filters cannot be removed, so each case has a process of its own.
#include <errno.h>
#include <glob.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "check.h"

// Applies `action` to one system call, on all threads.
static void filter(uint32_t call, uint32_t action) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, action),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog program = {sizeof steps / sizeof *steps, steps};
    CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
    CHECK(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_TSYNC, &program) == 0);
}

static void use_and_close(queue q) {
    store(q, "x", NULL);
    consume(q, "x");
    OK(pelton_engine_health(q.engine, &error));
    close_queue(q);
}

static struct rlimit limit_of(int resource) {
    struct rlimit limit;
    CHECK(getrlimit((unsigned)resource, &limit) == 0);
    return limit;
}

static void set_soft_limit(int resource, rlim_t soft) {
    const struct rlimit limit = {soft, limit_of(resource).rlim_max};
    CHECK(setrlimit((unsigned)resource, &limit) == 0);
}

static long page_faults(void) {
    struct rusage usage;
    CHECK(getrusage(RUSAGE_THREAD, &usage) == 0);
    return usage.ru_minflt;
}

static void the_probe_costs_the_host_no_page_faults(void) {
    const long pages = 4096;
    const size_t size = (size_t)(pages * sysconf(_SC_PAGESIZE));
    char *memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    madvise(memory, size, MADV_NOHUGEPAGE);
    memset(memory, 1, size);
    filter(SYS_ptrace, SECCOMP_RET_ERRNO | EPERM);
    use_and_close(open_queue("data", NULL));
    const long before = page_faults();
    memset(memory, 2, size);
    CHECK(page_faults() - before < pages / 10);
}

static void a_killed_probe_dumps_no_core_but_the_host_still_can(void) {
    const rlim_t limit = limit_of(RLIMIT_CORE).rlim_max;
    set_soft_limit(RLIMIT_CORE, limit);
    filter(SYS_io_uring_setup, SECCOMP_RET_KILL_PROCESS);
    use_and_close(open_queue("data", NULL));
    glob_t dumps;
    CHECK(glob("core*", 0, NULL, &dumps) == GLOB_NOMATCH);
    CHECK(prctl(PR_GET_DUMPABLE) == 1 && limit_of(RLIMIT_CORE).rlim_cur == limit);
}

static void synced_sends_need_no_rwf_dsync(void) {
    filter(SYS_io_uring_setup, SECCOMP_RET_ERRNO | ENOSYS);
    filter(SYS_pwritev2, SECCOMP_RET_ERRNO | EOPNOTSUPP);
    use_and_close(open_queue("data", NULL));
}

// The kernel never restarts a read from a socket that has a timeout.
static void opening_interrupts_no_later_call(void) {
    const struct timeval timeout = {.tv_usec = 50000};
    int pair[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
    CHECK(setsockopt(pair[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) == 0);
    // A slow open would outlast the interruption. Without metadata, it ends right after the probe.
    close_queue(open_queue("data", NULL));
    CHECK(unlink("data/meta.redb") == 0);
    for (int round = 0; round < 20; round++) {
        pelton_engine *engine;
        char byte;
        CHECK(pelton_engine_open("data", NULL, &engine, &error) != PELTON_OK && take_error("meta"));
        CHECK(read(pair[0], &byte, 1) == -1 && errno == EAGAIN);
    }
}

static void an_unpinned_engine_sets_no_affinity(void) {
    filter(SYS_sched_setaffinity, SECCOMP_RET_KILL_PROCESS);
    use_and_close(open_queue(NULL, NULL));
    use_and_close(open_queue("data", NULL));
}

static void note_fallback(void *seen, int32_t level, const char *event, const char *text) {
    (void)level, (void)text;
    if (strcmp(event, "io_uring_fallback") == 0) {
        __atomic_store_n((bool *)seen, true, __ATOMIC_RELAXED);
    }
}

static void io_uring_can_be_forbidden_after_the_open(void) {
    static bool seen;
    CHECK(setenv("PELTON_DISK", "auto", 1) == 0);
    OK(pelton_set_log_callback(note_fallback, &seen, PELTON_LOG_WARN, &error));
    queue q = open_queue("data", NULL);
    store(q, "x", NULL);
    filter(SYS_io_uring_enter, SECCOMP_RET_ERRNO | EPERM);
    // After a slow commit, the next ones avoid io_uring anyway.
    while (!__atomic_load_n(&seen, __ATOMIC_RELAXED)) {
        store(q, "x", NULL);
    }
    char *metrics = NULL;
    OK(pelton_engine_metrics(q.engine, &metrics, &error));
    CHECK(contained(metrics, "kind=\"io_uring_fallback\"} 1"));
    use_and_close(q);
}

static void the_limit_of_descriptors_stays_while_it_suffices(void) {
    set_soft_limit(RLIMIT_NOFILE, 1024);
    use_and_close(open_queue("data", NULL));
    CHECK(limit_of(RLIMIT_NOFILE).rlim_cur == 1024);
    set_soft_limit(RLIMIT_NOFILE, 32);
    use_and_close(open_queue(NULL, NULL));
    CHECK(limit_of(RLIMIT_NOFILE).rlim_cur == 32);
}

static void a_log_raises_the_limit_of_descriptors_when_it_runs_short(void) {
    static char text[32 << 10];
    memset(text, 'x', sizeof text - 1);
    set_soft_limit(RLIMIT_NOFILE, 8);
    use_and_close(open_queue("first", NULL));

    queue q;
    set_soft_limit(RLIMIT_NOFILE, 128);
    OK(pelton_engine_open("data", PAIRS("segment_bytes", "262144"), &q.engine, &error));
    OK(pelton_topic_open(q.engine, "orders", NULL, &q.topic, &error));
    OK(pelton_consumer_open(q.topic, "billing", NULL, &q.consumer, &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    CHECK(limit_of(RLIMIT_NOFILE).rlim_cur == 128);
    for (int i = 0; i < 600; i++) {
        store(q, text, NULL);
        // The log never takes the host's last descriptor.
        CHECK(close(dup(STDERR_FILENO)) == 0);
    }
    CHECK(limit_of(RLIMIT_NOFILE).rlim_cur > 128);
    close_queue(q);
}

static int failures;

#define RUN(test) run(test, #test)

static void run(void (*test)(void), const char *name) {
    int status = 0;
    const pid_t child = fork();
    if (child == 0) {
        char dir[] = "XXXXXX";
        CHECK(mkdtemp(dir) != NULL && chdir(dir) == 0);
        alarm(120);
        test();
        _exit(0);
    }
    CHECK(child > 0 && waitpid(child, &status, 0) == child);
    if (status != 0) {
        (void)fprintf(stderr, "%s ended with status %d\n", name, status);
        failures++;
    }
}

int main(void) {
    RUN(the_probe_costs_the_host_no_page_faults);
    RUN(a_killed_probe_dumps_no_core_but_the_host_still_can);
    RUN(synced_sends_need_no_rwf_dsync);
    RUN(opening_interrupts_no_later_call);
    RUN(an_unpinned_engine_sets_no_affinity);
    RUN(io_uring_can_be_forbidden_after_the_open);
    RUN(the_limit_of_descriptors_stays_while_it_suffices);
    RUN(a_log_raises_the_limit_of_descriptors_when_it_runs_short);
    return failures;
}
