// A job service with a durable queue, in one epoll loop.
//
// Usage: job-service DIRECTORY PORT JOBS_PER_SECOND
//
// Clients on this host send jobs as lines. The service runs a job by printing it. One that was
// answered with "stored" runs at least once, even if the process is killed.
#include <arpa/inet.h>
#include <charconv>
#include <csignal>
#include <iostream>
#include <map>
#include <stdexcept>
#include <sys/signalfd.h>

#include <pelton.hpp>

#include "connection.hpp"
#include "descriptor.hpp"

namespace {

int stop_signals() {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &signals, nullptr);
    return signalfd(-1, &signals, SFD_CLOEXEC);
}

class Service {
  public:
    explicit Service(const pelton::Topic &topic)
        : consumer_(topic.subscribe("workers")), producer_(topic.producer()) {}

    void listen_on(std::uint16_t port) {
        sockaddr_in address{AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
        auto *generic = reinterpret_cast<sockaddr *>(&address);
        socklen_t size = sizeof address;
        const int on = 1;
        checked(setsockopt(listener_.fd(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), "setsockopt");
        checked(bind(listener_.fd(), generic, size), "bind");
        checked(listen(listener_.fd(), SOMAXCONN), "listen");
        checked(getsockname(listener_.fd(), generic, &size), "getsockname");
        std::cerr << "listening on 127.0.0.1:" + std::to_string(ntohs(address.sin_port)) + "\n";
    }

    // Returns after SIGINT or SIGTERM.
    void run() {
        for (const int fd : {listener_.fd(), signals_.fd(), notifier_.fd()}) {
            watch(EPOLL_CTL_ADD, fd, EPOLLIN);
        }
        // Only a poll asks for a notification, so one must precede the first wait.
        poll_engine();
        for (epoll_event event = wait(); event.data.fd != signals_.fd(); event = wait()) {
            if (event.data.fd == notifier_.fd()) {
                poll_engine();
            } else if (event.data.fd == listener_.fd()) {
                accept_client();
            } else {
                advance(connections_.find(event.data.fd), event.events);
            }
        }
    }

  private:
    using Connections = std::map<int, Connection>;

    // Below the usual limit of 1,024 descriptors, because the engine needs some too.
    static constexpr std::size_t connections_max = 512;

    void watch(int operation, int fd, std::uint32_t events) {
        epoll_event event{};
        event.events = events;
        event.data.fd = fd;
        checked(epoll_ctl(epoll_.fd(), operation, fd, &event), "epoll_ctl");
    }

    epoll_event wait() {
        epoll_event event{};
        int result = 0;
        do {
            result = epoll_wait(epoll_.fd(), &event, 1, -1);
        } while (result < 0 && errno == EINTR);
        checked(result, "epoll_wait");
        return event;
    }

    void poll_engine() {
        notifier_.clear();
        while (pelton::Message job = consumer_.poll_recv(notifier_)) {
            if (!(std::cout << job.payload() << '\n' << std::flush)) {
                throw std::runtime_error("cannot write to standard output");
            }
            // The ack follows the work, so a crash between them repeats the job and does not lose
            // it.
            job.ack();
        }
        for (auto next = connections_.begin(); next != connections_.end();) {
            advance(next++, 0);
        }
    }

    void accept_client() {
        const int fd = accept4(listener_.fd(), nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0 && (errno == EAGAIN || errno == ECONNABORTED)) {
            return;
        }
        connections_.try_emplace(fd, fd);
        watch(EPOLL_CTL_ADD, fd, EPOLLIN);
        if (connections_.size() == connections_max) {
            watch(EPOLL_CTL_MOD, listener_.fd(), 0);
        }
    }

    void advance(Connections::iterator place, std::uint32_t events) {
        Connection &connection = place->second;
        connection.advance(events, producer_, notifier_);
        if (connection.is_finished()) {
            connections_.erase(place);
            watch(EPOLL_CTL_MOD, listener_.fd(), EPOLLIN);
        } else {
            watch(EPOLL_CTL_MOD, place->first, connection.interest());
        }
    }

    pelton::Consumer consumer_;
    pelton::Producer producer_;
    pelton::Notifier notifier_ = pelton::Notifier::open();
    Descriptor epoll_{epoll_create1(EPOLL_CLOEXEC), "epoll_create1"};
    Descriptor signals_{stop_signals(), "signalfd"};
    Descriptor listener_{socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0), "socket"};
    Connections connections_;
};

template <class Number> bool parse(std::string_view text, Number &number) {
    const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), number);
    return error == std::errc() && end == text.data() + text.size();
}

void print_log(void * /*context*/, std::int32_t /*level*/, const char *event, const char *text) {
    (void)std::fprintf(stderr, "%s: %s\n", event, text);
}

} // namespace

int main(int argc, char **argv) try {
    std::uint16_t port = 0;
    std::uint32_t rate = 0;
    if (argc != 4 || !parse(argv[2], port) || !parse(argv[3], rate) || rate == 0) {
        std::cerr << "usage: job-service DIRECTORY PORT JOBS_PER_SECOND\n";
        return 2;
    }
    pelton_set_log_callback(print_log, nullptr, PELTON_LOG_WARN, nullptr);

    auto engine = pelton::Engine::open(argv[1]);
    auto topic = engine.topic("jobs");
    topic.update_policy(R"({"dispatchRate": {"dispatchThrottlingRateInMsg": )" +
                        std::to_string(rate) + "}}");
    Service service(topic);
    service.listen_on(port);
    service.run();
    engine.shutdown(std::chrono::seconds(30));
} catch (const std::exception &error) {
    std::cerr << "job-service: " << error.what() << '\n';
    return 1;
}
