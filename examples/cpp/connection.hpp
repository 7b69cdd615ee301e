// One client. Each line that it sends is a job, and is answered in order: with "stored POSITION"
// once the job is on disk, or else with "refused CAUSE" or "unknown CAUSE".
#pragma once

#include <array>
#include <deque>
#include <string>
#include <sys/epoll.h>
#include <sys/socket.h>

#include <pelton.hpp>

#include "descriptor.hpp"

class Connection {
  public:
    explicit Connection(int fd) : socket_(fd, "accept") {}

    // Does what is possible without blocking. `events` are those of the socket, if any.
    void advance(std::uint32_t events, pelton::Producer &producer,
                 const pelton::Notifier &notifier) {
        is_broken_ = (events & (EPOLLERR | EPOLLHUP)) != 0;
        if ((events & EPOLLIN) != 0) {
            read_input();
        }
        queue_jobs(producer, notifier);
        collect_receipts(notifier);
        write_output();
    }

    // A client that is faster than the disk, or does not read its answers, is no longer read.
    std::uint32_t interest() const {
        const bool has_room = !has_line() && jobs_.size() < jobs_max && output_.size() < bytes_max;
        return (has_room && !has_ended_ ? +EPOLLIN : 0U) | (output_.empty() ? 0U : +EPOLLOUT);
    }

    bool is_finished() const {
        return is_broken_ || (has_ended_ && !has_line() && jobs_.empty() && output_.empty());
    }

  private:
    static constexpr std::size_t bytes_max = 65536;
    static constexpr std::size_t jobs_max = 1024;

    struct Job {
        pelton::Status status = PELTON_OK;
        pelton::Receipt receipt;
        pelton::Error error;
    };

    bool has_line() const { return input_.find('\n') != std::string::npos; }

    void read_input() {
        std::array<char, 4096> buffer{};
        const ssize_t size = recv(socket_.fd(), buffer.data(), buffer.size(), 0);
        if (size < 0) {
            is_broken_ |= errno != EAGAIN;
            return;
        }
        input_.append(buffer.data(), static_cast<std::size_t>(size));
        has_ended_ = size == 0;
        if (!has_line() && (input_.size() > bytes_max || (has_ended_ && !input_.empty()))) {
            jobs_.push_back(
                {PELTON_INVALID, {}, {PELTON_INVALID, "the line is too long or has no end"}});
            has_ended_ = true;
        }
    }

    void queue_jobs(pelton::Producer &producer, const pelton::Notifier &notifier) {
        while (has_line()) {
            Job job;
            if (producer.poll_ready(notifier, job.error) == PELTON_AGAIN) {
                return;
            }
            const std::string_view line(input_.data(), input_.find('\n'));
            job.status = producer.send(line, pelton::no_wait, &job.receipt, job.error);
            jobs_.push_back(std::move(job));
            input_.erase(0, line.size() + 1);
        }
    }

    void collect_receipts(const pelton::Notifier &notifier) {
        for (; !jobs_.empty(); jobs_.pop_front()) {
            Job &job = jobs_.front();
            pelton::Position position{};
            pelton::Status status = job.status;
            if (status == PELTON_OK) {
                status = job.receipt.poll(notifier, &position, job.error);
                if (status == PELTON_AGAIN) {
                    return;
                }
            }
            if (status == PELTON_OK) {
                output_ += "stored " + pelton::to_string(position);
            } else {
                output_ += status == PELTON_UNKNOWN ? "unknown " : "refused ";
                output_ += job.error.what();
            }
            output_ += '\n';
        }
    }

    void write_output() {
        if (output_.empty()) {
            return;
        }
        const ssize_t size = send(socket_.fd(), output_.data(), output_.size(), MSG_NOSIGNAL);
        if (size < 0) {
            is_broken_ |= errno != EAGAIN;
            return;
        }
        output_.erase(0, static_cast<std::size_t>(size));
    }

    Descriptor socket_;
    std::string input_;
    std::string output_;
    std::deque<Job> jobs_;
    bool has_ended_ = false;
    bool is_broken_ = false;
};
