/* A library for LD_PRELOAD that delays some calls. Each delay is a variable, in milliseconds. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name)) dlsym(RTLD_NEXT, #name))

static void delay(const char *variable) {
    const char *ms = getenv(variable);
    if (ms) usleep(1000 * atoi(ms));
}

pid_t fork(void) {
    delay("SLOW_FORK");
    return REAL(fork)();
}

int open(const char *path, int flags, int mode) {
    if (strcmp(path, "/proc") == 0) delay("SLOW_SCAN");
    return REAL(open)(path, flags, mode);
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    if (host && strcasecmp(host, "localhost") == 0) delay("SLOW_LOOKUP");
    return REAL(getaddrinfo)(host, service, hints, found);
}
