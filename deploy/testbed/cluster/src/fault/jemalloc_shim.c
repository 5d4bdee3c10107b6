// Preloaded in front of libfaketime, so that jemalloc never calls into it.
//
// jemalloc calls these functions while it holds its locks. libfaketime replaces them and allocates memory in them,
// which deadlocks. jemalloc uses only the monotonic clocks, which the tests do not fake, so its calls are answered here.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// No machine runs for this long, and no test sets a wall clock back to 2001.
constexpr time_t UPTIME_MAX_S = 1'000'000'000;

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic next)(clockid_t, struct timespec *);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    if (!next) {
        next = dlsym(RTLD_NEXT, "clock_gettime");
    }
    return next(clock, time);
}

// This ignores the clock in the attributes, so pthread_cond_timedwait recognises it by the deadline.
int pthread_cond_init(pthread_cond_t *condition, const pthread_condattr_t *) {
    *condition = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
    return 0;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    static int (*_Atomic next)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
    if (deadline->tv_sec < UPTIME_MAX_S) {
        return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, deadline);
    }
    if (!next) {
        next = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    }
    return next(condition, mutex, deadline);
}
