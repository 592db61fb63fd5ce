/* Lets User-mode Linux 6.1 run on a processor with AMX. It is preloaded into that kernel.
 *
 * The kernel saves the registers of its programs in a buffer that ends before those of AMX, but the host takes only a
 * whole set. No program there uses AMX, so the rest can be zeroes.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/uio.h>

static long (*real)(int, int, void *, void *);
static char whole[65536];

__attribute__((constructor)) static void find_real(void) { real = dlsym(RTLD_NEXT, "ptrace"); }

long ptrace(int request, int pid, void *kind, void *data) {
    if (request != PTRACE_SETREGSET || (long)kind != NT_X86_XSTATE)
        return real(request, pid, kind, data);
    const struct iovec *given = data;
    struct iovec padded = {whole, sizeof whole}; /* the host takes as much of it as it needs */
    memcpy(whole, given->iov_base, given->iov_len);
    return real(request, pid, kind, &padded);
}
