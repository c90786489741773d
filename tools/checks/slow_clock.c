// Slows the monotonic clock of an emulated node about as much as QEMU slows its code, for instruction_counts.py.
// Otherwise time limits would cut its batches short, and the more so the busier the machine is.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>

enum { SLOWDOWN = 40, NS_PER_SECOND = 1000000000 };

static long (*real_syscall)(long, ...);

static int64_t to_ns(const struct timespec *time) {
    return time->tv_sec * NS_PER_SECOND + time->tv_nsec;
}

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){ns / NS_PER_SECOND, ns % NS_PER_SECOND};
}

// Rust waits for a futex until an absolute time, which the kernel needs on its own clock.
long syscall(long number, long first, long second, long third, long fourth, long fifth, long sixth) {
    if (!real_syscall) real_syscall = dlsym(RTLD_NEXT, "syscall");
    struct timespec deadline;
    if (number == SYS_futex && (int)second == FUTEX_WAIT_BITSET_PRIVATE && fourth) {
        deadline = from_ns(to_ns((struct timespec *)fourth) * SLOWDOWN);
        fourth = (long)&deadline;
    }
    return real_syscall(number, first, second, third, fourth, fifth, sixth);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, (long)time, 0, 0, 0, 0);
    if (result == 0 && clock == CLOCK_MONOTONIC) *time = from_ns(to_ns(time) / SLOWDOWN);
    return result;
}
