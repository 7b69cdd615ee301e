// File descriptors and the errors of system calls.
#pragma once

#include <cerrno>
#include <system_error>
#include <unistd.h>

inline int checked(int result, const char *call) {
    if (result < 0) {
        throw std::system_error(errno, std::generic_category(), call);
    }
    return result;
}

class Descriptor {
  public:
    Descriptor(int result, const char *call) : fd_(checked(result, call)) {}
    Descriptor(const Descriptor &) = delete;
    Descriptor &operator=(const Descriptor &) = delete;
    ~Descriptor() { close(fd_); }

    int fd() const { return fd_; }

  private:
    int fd_;
};
