// Runs a command with slower links and disks, for delays.py:
//
//     delay LINK_US SYNC_US COMMAND...
//
// Each packet that is routed to the TUN device delay0 comes back from it LINK_US later. Each fsync,
// fdatasync and msync of the command and its descendants begins SYNC_US later. The kernel reports these
// calls (seccomp_unotify(2)), because a preloaded library would miss those of Go programs.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// A packet, or the response that lets a sync go on.
struct held {
    struct held *next;
    int64_t due_ns;
    size_t length;
    char bytes[];
};

// What is held of one file descriptor. The delay is constant, so the first item is due first.
struct queue {
    int fd;
    int64_t delay_ns;
    struct held *first, *last;
};

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static void hold(struct queue *queue, const void *bytes, size_t length) {
    struct held *item = malloc(sizeof *item + length);
    if (!item) err(1, "malloc");
    *item = (struct held){.due_ns = now_ns() + queue->delay_ns, .length = length};
    memcpy(item->bytes, bytes, length);
    *(queue->first ? &queue->last->next : &queue->first) = item;
    queue->last = item;
}

static struct held *take_due(struct queue *queue) {
    struct held *item = queue->first;
    if (!item || item->due_ns > now_ns()) return NULL;
    queue->first = item->next;
    return item;
}

static int open_link(void) {
    struct ifreq device = {.ifr_name = "delay0", .ifr_flags = IFF_TUN | IFF_NO_PI};
    int fd = open("/dev/net/tun", O_RDWR | O_CLOEXEC);
    if (fd < 0 || ioctl(fd, TUNSETIFF, &device) < 0) err(1, "cannot open the TUN device");
    return fd;
}

static int intercept_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_msync, 3, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    // Without the second flag, each signal of Go's scheduler would start the delay again.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int fd = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (fd < 0) err(1, "cannot intercept syncs (this needs Linux 5.19)");
    return fd;
}

static _Noreturn void serve(struct queue *link, struct queue *syncs) {
    static char packet[1 << 16];
    for (;;) {
        int64_t left_ns = 1000000000;
        if (link->first) left_ns = link->first->due_ns - now_ns();
        if (syncs->first && syncs->first->due_ns - now_ns() < left_ns)
            left_ns = syncs->first->due_ns - now_ns();
        if (left_ns < 0) left_ns = 0;
        struct pollfd ready[] = {{link->fd, POLLIN, 0}, {syncs->fd, POLLIN, 0}};
        ppoll(ready, 2, &(struct timespec){left_ns / 1000000000, left_ns % 1000000000}, NULL);

        ssize_t length = ready[0].revents & POLLIN ? read(link->fd, packet, sizeof packet) : 0;
        if (length > 0) hold(link, packet, length);
        struct seccomp_notif call = {0};
        if (ready[1].revents & POLLIN && ioctl(syncs->fd, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            struct seccomp_notif_resp go_on = {call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            hold(syncs, &go_on, sizeof go_on);
        }

        for (struct held *item; (item = take_due(link)); free(item))
            if (write(link->fd, item->bytes, item->length) < 0) warn("a packet is lost");
        // This fails only if the caller has been killed.
        for (struct held *item; (item = take_due(syncs)); free(item))
            ioctl(syncs->fd, SECCOMP_IOCTL_NOTIF_SEND, item->bytes);
    }
}

int main(int count, char **words) {
    if (count < 4) errx(2, "usage: delay LINK_US SYNC_US COMMAND...");
    struct queue link = {.delay_ns = atoll(words[1]) * 1000};
    struct queue syncs = {.delay_ns = atoll(words[2]) * 1000};
    link.fd = link.delay_ns ? open_link() : -1;
    syncs.fd = syncs.delay_ns ? intercept_syncs() : -1;
    pid_t child = fork();
    if (child < 0) err(1, "fork");
    if (child == 0) {
        // It ends with the command, which needs it to clean up after Ctrl-C.
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        signal(SIGINT, SIG_IGN);
        prctl(PR_SET_TIMERSLACK, 1);
        serve(&link, &syncs);
    }
    execvp(words[3], words + 3);
    err(1, "cannot run %s", words[3]);
}
