/*
 * wideregisters: User-Mode Linux on processors with more registers than it has room for.
 *
 *   LD_PRELOAD=wideregisters.so linux.uml ...
 *
 * Its kernel (6.1) keeps 2696 bytes of each process's extended state. With Intel AMX there are 11 KiB, and the host takes
 * them whole or not at all (EFAULT), so that no guest gets as far as its first process. What is missing is added here from
 * the first process: AMX tiles, which no guest uses. They are read only once, because each system call of a guest comes here.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <stdarg.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/types.h>
#include <sys/uio.h>

/* Not on the stack: that of the guest's kernel is small. It has one processor, and does not switch in here. */
static unsigned char whole[64 << 10];
static size_t whole_length;
static long (*next)(int, pid_t, void *, void *);

__attribute__((constructor)) static void find_next(void)
{
    next = (long (*)(int, pid_t, void *, void *))dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(enum __ptrace_request request, ...)
{
    va_list rest;
    va_start(rest, request);
    pid_t pid = va_arg(rest, pid_t);
    void *address = va_arg(rest, void *);
    void *data = va_arg(rest, void *);
    va_end(rest);
    if (request == PTRACE_SETREGSET && (long)address == NT_X86_XSTATE) {
        const struct iovec *given = data;
        struct iovec all = { whole, sizeof(whole) };
        if (whole_length == 0 && next(PTRACE_GETREGSET, pid, address, &all) == 0)
            whole_length = all.iov_len;
        if (whole_length > given->iov_len) {
            memcpy(whole, given->iov_base, given->iov_len);
            all.iov_len = whole_length;
            return next(request, pid, address, &all);
        }
    }
    return next(request, pid, address, data);
}
