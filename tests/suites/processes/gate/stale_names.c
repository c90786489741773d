// Makes a process on the loopback network behave like a pod whose DNS cache never expires.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>

// All names of pods resolve to CACHED_IP.
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    int is_pod = name && strstr(name, ".pods.test");
    return real(is_pod ? getenv("CACHED_IP") : name, service, hints, found);
}

// Connections come from POD_IP instead of 127.0.0.1.
int connect(int socket, const struct sockaddr *to, socklen_t length) {
    __typeof__(connect) *real = dlsym(RTLD_NEXT, "connect");
    struct sockaddr_in own = {.sin_family = AF_INET, .sin_addr = {inet_addr(getenv("POD_IP"))}};
    if (to->sa_family == AF_INET) {
        bind(socket, (struct sockaddr *)&own, sizeof own);
    }
    return real(socket, to, length);
}
