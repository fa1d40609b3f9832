// The only program in the recorded images. It uses no C library, so that a recording stays small and has no third-party code.
//
// shop serve PORT    an HTTP server
// shop migrate       appends the text of /version to /data/migrations of the service `db`
//
// GET /FILE          returns the file
// POST /FILE?ROW     appends the row to the file, and returns the file
// GET /              returns the environment variables
// /db/REST           forwards the request for /REST to port 5432 of the service `db`
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#ifndef __x86_64__
#error "releases are recorded on x86-64"
#endif

#define DB_PORT 5432

static char buffer[8192];

static long call(long number, long a, long b, long c, long d, long e) {
    register long r10 __asm__("r10") = d;
    register long r8 __asm__("r8") = e;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}
#define CALL_PADDED(number, a, b, c, d, e, ...) call(number, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e))
#define CALL(...) CALL_PADDED(__VA_ARGS__, 0, 0, 0, 0, 0, 0)

// Returns the first `byte` in `text`, or the end of the text.
static char *find(char *text, char byte) {
    while (*text && *text != byte) text++;
    return text;
}

static int starts_with(const char *text, const char *prefix) {
    while (*prefix && *text == *prefix) text++, prefix++;
    return !*prefix;
}

static long parse_number(char **text) {
    long number = 0;
    while (**text >= '0' && **text <= '9') number = number * 10 + *(*text)++ - '0';
    return number;
}

static void print(long fd, char *text) { CALL(SYS_write, fd, text, find(text, 0) - text); }

// Returns the data of one read, which stays valid until the next call.
static char *read_text(long fd) {
    long length = CALL(SYS_read, fd, buffer, sizeof buffer - 1);
    buffer[length > 0 ? length : 0] = 0;
    return buffer;
}

static void copy(long from, long to) {
    while (*read_text(from)) print(to, buffer);
}

static struct sockaddr_in socket_address(unsigned host, unsigned short port) {
    return (struct sockaddr_in){AF_INET, __builtin_bswap16(port), {__builtin_bswap32(host)}, {0}};
}

static unsigned db_address(void) {
    char *line = read_text(CALL(SYS_open, "/etc/hosts", O_RDONLY));
    for (char *next = line; *next; next++) {
        if (*next == '\n') line = next + 1;
        if (*line == '#' || (*next != ' ' && *next != '\t') || !starts_with(next + 1, "db")) continue;
        unsigned address = 0;
        for (int index = 0; index < 4; index++, line++) address = address << 8 | parse_number(&line);
        return address;
    }
    return INADDR_LOOPBACK;
}

static long connect_to_db(void) {
    struct sockaddr_in address = socket_address(db_address(), DB_PORT);
    long db = CALL(SYS_socket, AF_INET, SOCK_STREAM);
    if (CALL(SYS_connect, db, &address, sizeof address) < 0) CALL(SYS_exit, 1);
    return db;
}

static void respond(long client, char **environment) {
    // The loop reads all headers, because closing a socket with unread data resets the connection.
    static char request[4096];
    for (char *end = request; end < request + 4 || !starts_with(end - 4, "\r\n\r\n"); end++) {
        if (end == request + sizeof request - 1 || CALL(SYS_read, client, end, 1) < 1) return;
    }
    char *path = find(request, ' ') + 1;
    *find(path, ' ') = 0;
    if (starts_with(path, "/db/")) {
        long db = connect_to_db();
        print(db, starts_with(request, "POST") ? "POST " : "GET ");
        print(db, path + 3);
        print(db, " HTTP/1.0\r\n\r\n");
        copy(db, client);
        return;
    }
    char *query = find(path, '?');
    if (*query) *query++ = 0;
    if (starts_with(request, "POST")) {
        long table = CALL(SYS_open, path, O_WRONLY | O_APPEND | O_CREAT, 0644);
        print(table, query);
        print(table, "\n");
    }
    long file = CALL(SYS_open, path, O_RDONLY);
    print(client, file < 0 ? "HTTP/1.0 404 Not Found\r\n\r\n" : "HTTP/1.0 200 OK\r\n\r\n");
    copy(file, client);
    for (; !path[1] && *environment; environment++) {
        print(client, *environment);
        print(client, "\n");
    }
}

static int serve(char *port, char **environment) {
    struct sockaddr_in address = socket_address(INADDR_ANY, parse_number(&port));
    long listener = CALL(SYS_socket, AF_INET, SOCK_STREAM);
    int enabled = 1;
    CALL(SYS_setsockopt, listener, SOL_SOCKET, SO_REUSEADDR, &enabled, sizeof enabled);
    if (CALL(SYS_bind, listener, &address, sizeof address) < 0 || CALL(SYS_listen, listener, 64) < 0) return 1;
    for (;;) {
        long client = CALL(SYS_accept, listener);
        if (CALL(SYS_fork) == 0) {
            CALL(SYS_close, listener);
            respond(client, environment);
            return 0;
        }
        CALL(SYS_close, client);
        while (CALL(SYS_wait4, -1, 0, WNOHANG) > 0) continue;
    }
}

static int migrate(void) {
    long db = connect_to_db();
    char *version = read_text(CALL(SYS_open, "/version", O_RDONLY));
    *find(version, '\n') = 0;
    print(db, "POST /data/migrations?");
    print(db, version);
    print(db, " HTTP/1.0\r\n\r\n");
    print(1, "migrating\n");
    return !starts_with(read_text(db), "HTTP/1.0 200");
}

// The stack has the number of arguments, the arguments, a null pointer and the environment.
__attribute__((used)) static void run(long *stack) {
    char **arguments = (char **)stack + 1;
    CALL(SYS_exit, stack[0] == 3 ? serve(arguments[2], arguments + 4) : migrate());
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\ncall run");
