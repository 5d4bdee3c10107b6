// Preloaded in front of libfaketime, so that jemalloc never calls into it.
//
// jemalloc calls these two functions while it holds its locks. libfaketime replaces both and allocates memory in them,
// which deadlocks at the first allocation. The calls that jemalloc makes need no fake time, so they are answered here.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic next)(clockid_t, struct timespec *);
    if (clock == CLOCK_MONOTONIC_COARSE) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    if (!next) {
        next = dlsym(RTLD_NEXT, "clock_gettime");
    }
    return next(clock, time);
}

int pthread_cond_init(pthread_cond_t *condition, const pthread_condattr_t *attributes) {
    static int (*_Atomic next)(pthread_cond_t *, const pthread_condattr_t *);
    if (!attributes) {
        *condition = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
        return 0;
    }
    if (!next) {
        next = dlsym(RTLD_NEXT, "pthread_cond_init");
    }
    return next(condition, attributes);
}
