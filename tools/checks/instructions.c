// A plugin of QEMU's user mode that counts the instructions of a process, for instruction_counts.py.
// Its argument is directory=DIR. The file DIR/PID has a counter for each thread, and is always up to date.

#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

// Debian's qemu-user comes without qemu-plugin.h. A "tb" is a block of instructions that ends with a branch.
struct qemu_plugin_tb;
size_t qemu_plugin_tb_n_insns(const struct qemu_plugin_tb *block);
void qemu_plugin_register_vcpu_tb_trans_cb(uint64_t id, void (*callback)(uint64_t, struct qemu_plugin_tb *));
void qemu_plugin_register_vcpu_tb_exec_cb(struct qemu_plugin_tb *block, void (*callback)(unsigned, void *),
                                          int flags, void *data);
enum { QEMU_PLUGIN_CB_NO_REGS };

int qemu_plugin_version = API_VERSION;

enum { MAX_THREADS = 1024, CACHE_LINE_BYTES = 64 };

static struct {
    _Alignas(CACHE_LINE_BYTES) uint64_t instructions;
} *counters;

static void count(unsigned thread, void *instructions) {
    if (thread >= MAX_THREADS) abort();
    counters[thread].instructions += (uintptr_t)instructions;
}

static void instrument(uint64_t id, struct qemu_plugin_tb *block) {
    void *instructions = (void *)qemu_plugin_tb_n_insns(block);
    qemu_plugin_register_vcpu_tb_exec_cb(block, count, QEMU_PLUGIN_CB_NO_REGS, instructions);
}

int qemu_plugin_install(uint64_t id, const void *info, int argc, char **argv) {
    if (argc != 1) return -1;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%d", argv[0] + strlen("directory="), getpid());
    size_t bytes = MAX_THREADS * sizeof *counters;
    int file = open(path, O_RDWR | O_CREAT, 0600);
    if (file < 0 || ftruncate(file, bytes) != 0) return -1;
    counters = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (counters == MAP_FAILED) return -1;
    qemu_plugin_register_vcpu_tb_trans_cb(id, instrument);
    return 0;
}
