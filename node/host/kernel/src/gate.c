// The gate, which Docker starts as `docker-init -- PROGRAM ARGUMENT..`. lib.rs has its protocol.
//
// It is C because it must do without any library, and Rust's own are not there for every target that a release is built for.

#if defined(__x86_64__)
enum { READ = 0, WRITE = 1, SOCKET = 41, CONNECT = 42, EXECVE = 59, EXIT = 60, PRCTL = 157, GETXATTR = 191, FACCESSAT = 269 };

static long call(long number, long first, long second, long third) {
    register long fourth __asm__("r10") = 0;
    register long fifth __asm__("r8") = 0;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(fourth), "r"(fifth) : "rcx", "r11", "memory");
    return number;
}

__asm__(".text\n.globl _start\n_start: mov %rsp, %rdi\ncall gate\n");
#elif defined(__aarch64__)
enum { GETXATTR = 8, FACCESSAT = 48, READ = 63, WRITE = 64, EXIT = 93, PRCTL = 167, SOCKET = 198, CONNECT = 203, EXECVE = 221 };

static long call(long number, long first, long second, long third) {
    register long x8 __asm__("x8") = number;
    register long x0 __asm__("x0") = first;
    register long x1 __asm__("x1") = second;
    register long x2 __asm__("x2") = third;
    register long x3 __asm__("x3") = 0;
    register long x4 __asm__("x4") = 0;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4) : "memory");
    return x0;
}

__asm__(".text\n.balign 4\n.globl _start\n_start: mov x0, sp\nbl gate\n");
#endif

enum { AF_UNIX = 1, SOCK_STREAM = 1, SOCK_CLOEXEC = 02000000, AT_FDCWD = -100, PR_GET_NO_NEW_PRIVS = 39, PATH_MAX = 4096 };
enum { EPERM = 1, ENOENT = 2, ENOTDIR = 20, EINVAL = 22, ENAMETOOLONG = 36 };
// The exit code of a gate whose program has not run.
enum { NOT_RUN = 128 };

static const struct {
    unsigned short family;
    char path[108];
} DAEMON = {AF_UNIX, "/dev/skein-gate"};

// What follows `prefix` in `text`, or null.
static const char *after(const char *text, const char *prefix) {
    while (*prefix)
        if (*text++ != *prefix++) return 0;
    return text;
}

static int has_slash(const char *text) {
    while (*text && *text != '/') text++;
    return *text == '/';
}

// Becomes the program in a file. Returns the error's number.
static long execute(const char *file, char **arguments, char **environment) {
    // Without new privileges a file keeps only those of its capabilities that the caller has: the engine has them, the gate may not.
    if (call(PRCTL, PR_GET_NO_NEW_PRIVS, 0, 0) == 1 && call(GETXATTR, (long)file, (long)"security.capability", 0) > 0) return EPERM;
    return -call(EXECVE, (long)file, (long)arguments, (long)environment);
}

// Becomes the first file of the program's name in `PATH`, and tries no other. Returns the error's number.
static long search(char **arguments, char **environment) {
    const char *folders = 0;
    for (char **variable = environment; *variable && !folders; variable++) folders = after(*variable, "PATH=");
    while (folders) {
        char file[PATH_MAX];
        long length = 0;
        // Engines disagree on folders that are not absolute.
        if (*folders != '/') return EINVAL;
        while (*folders && *folders != ':' && length < PATH_MAX - 1) file[length++] = *folders++;
        file[length++] = '/';
        for (const char *name = arguments[0]; *name && length < PATH_MAX;) file[length++] = *name++;
        if (length == PATH_MAX) return ENAMETOOLONG;
        file[length] = 0;
        long found = call(FACCESSAT, AT_FDCWD, (long)file, 0);
        if (found != -ENOENT && found != -ENOTDIR) return execute(file, arguments, environment);
        folders = *folders ? folders + 1 : 0;
    }
    return ENOENT;
}

// `stack` is as the kernel leaves it: the number of arguments, the arguments, and the environment.
__attribute__((used)) void gate(long *stack) {
    char **arguments = (char **)(stack + 1), **environment = arguments + stack[0] + 1;
    const char *rest = stack[0] > 2 ? after(arguments[1], "--") : 0;
    long daemon = call(SOCKET, AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    unsigned char byte;
    if (rest && !*rest && call(CONNECT, daemon, (long)&DAEMON, sizeof DAEMON) == 0 && call(READ, daemon, (long)&byte, 1) == 1) {
        char **program = arguments + 2;
        byte = (unsigned char)(has_slash(*program) ? execute(*program, program, environment) : search(program, environment));
        call(WRITE, daemon, (long)&byte, 1);
    }
    call(EXIT, NOT_RUN, 0, 0);
}
