// The program of every generated service. It reports what it sees to observation.py, and its identity to network clients.
//
// The test opens the probe's two pipes through /proc, so a request needs no `exec` and is the same under every tool. A request is
// the line "VERB ARGUMENT". A response is its length, a newline and its bytes. A length of -1 reports a failure.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { REQUEST_FD = 20, RESPONSE_FD = 21, UDP_PORT = 5353, LISTENER_COUNT = 5, STARTUP_MICROSECONDS = 200000 };
static const int PORTS[LISTENER_COUNT] = {22, 80, 8000, 8001, UDP_PORT};
static struct pollfd listeners[LISTENER_COUNT];
static const char *identity;
static char output[16384];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void set_timeouts(int fd) {
    struct timeval timeout = {.tv_sec = 5};
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
}

static int exchange(int type, const char *host, int port, const void *request, size_t size) {
    struct sockaddr_in address = {AF_INET, htons(port), {inet_addr(host)}, {0}};
    int fd = socket(AF_INET, type, 0);
    int length = -1;
    set_timeouts(fd);
    if (connect(fd, (void *)&address, sizeof address) == 0 && write(fd, request, size) > 0) length = read(fd, output, sizeof output);
    close(fd);
    return length;
}

static int http_get(const char *host) { return exchange(SOCK_STREAM, host, 80, "GET / HTTP/1.0\r\n\r\n", 18); }

// The argument is "SERVER QUERY", with the query in hexadecimal.
static int dns_query(char *argument) {
    const char *server = strsep(&argument, " ");
    unsigned char query[512];
    size_t size = 0;
    while (sscanf(argument + 2 * size, "%2hhx", &query[size]) == 1) size++;
    return exchange(SOCK_DGRAM, server, 53, query, size);
}

static void *serve(void *unused) {
    for (;;) {
        poll(listeners, LISTENER_COUNT, -1);
        for (int index = 0; index < LISTENER_COUNT; index++) {
            if (!listeners[index].revents) continue;
            char request[4096], body[128];
            int fd = listeners[index].fd;
            int length = snprintf(body, sizeof body, "%s:%d", identity, PORTS[index]);
            if (PORTS[index] == UDP_PORT) {
                struct sockaddr_in client;
                socklen_t size = sizeof client;
                if (recvfrom(fd, request, sizeof request, 0, (void *)&client, &size) >= 0) sendto(fd, body, length, 0, (void *)&client, size);
                continue;
            }
            int client = accept(fd, NULL, NULL);
            set_timeouts(client);
            if (read(client, request, sizeof request) > 0) {
                length = sprintf(request, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", length, body);
                write(client, request, length);
            }
            close(client);
        }
    }
    return unused;
}

static void start_listeners(void) {
    for (int index = 0; index < LISTENER_COUNT; index++) {
        struct sockaddr_in address = {AF_INET, htons(PORTS[index]), {INADDR_ANY}, {0}};
        int fd = socket(AF_INET, PORTS[index] == UDP_PORT ? SOCK_DGRAM : SOCK_STREAM, 0);
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        if (bind(fd, (void *)&address, sizeof address) != 0) fd = -1;
        listen(fd, 64);
        listeners[index] = (struct pollfd){fd, POLLIN, 0};
    }
    pthread_t thread;
    pthread_create(&thread, NULL, serve, NULL);
}

static int read_file(const char *path) {
    FILE *file = fopen(path, "r");
    if (!file) return -1;
    int length = fread(output, 1, sizeof output, file);
    fclose(file);
    return length;
}

static int list_directory(const char *path) {
    DIR *directory = opendir(path);
    if (!directory) return -1;
    int length = 0;
    for (struct dirent *entry; length < 8192 && (entry = readdir(directory));) length += sprintf(output + length, "%s\n", entry->d_name);
    closedir(directory);
    return length;
}

static int describe_file(const char *path) {
    struct stat file;
    struct statvfs mount;
    if (stat(path, &file) != 0 || statvfs(path, &mount) != 0) return -1;
    return sprintf(output, "%d %o %d:%d %d %d %lu", S_ISDIR(file.st_mode), file.st_mode & 07777, file.st_uid, file.st_gid,
                   access(path, W_OK) == 0, (mount.f_flag & ST_NOEXEC) == 0, mount.f_blocks * mount.f_frsize);
}

static int create_file(const char *path) { return close(open(path, O_WRONLY | O_CREAT, 0644)); }

static void report_signal(int number) {
    const char response[] = {'2', '\n', '0' + number / 10, '0' + number % 10};
    write(RESPONSE_FD, response, sizeof response);
    _exit(0);
}

int main(int count, char **arguments) {
    // A health check, a hook or a job can follow the entry point, so its verb has no fixed position.
    for (int index = 1; index < count; index++) {
        if (strcmp(arguments[index], "check") == 0) return http_get("127.0.0.1") <= 0;
        if (strcmp(arguments[index], "touch") == 0) return create_file(arguments[index + 1]) != 0;
    }
    double started = now();
    int has_open_input = poll(&(struct pollfd){0, POLLIN, 0}, 1, 0) == 0;
    identity = getenv("PROBE");
    if (!identity) return 2;
    int requests[2], responses[2];
    if (pipe(requests) != 0 || pipe(responses) != 0) return 2;
    FILE *input = fdopen(dup2(requests[0], REQUEST_FD), "r");
    dup2(responses[1], RESPONSE_FD);
    const int signals[] = {SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGTERM};
    for (size_t index = 0; index < sizeof signals / sizeof *signals; index++) signal(signals[index], report_signal);
    signal(SIGPIPE, SIG_IGN);
    dprintf(1, "output of the probe\n");

    // Without a startup time, a dependent service would find this one ready even if it had not waited.
    usleep(STARTUP_MICROSECONDS);
    double ready = now();
    start_listeners();
    // The test finds its listening probes by this name. The identity starts with the slot.
    sprintf(output, "probe %.6s", identity);
    prctl(PR_SET_NAME, output);

    for (char line[2048], directory[1024]; fgets(line, sizeof line, input);) {
        line[strcspn(line, "\n")] = 0;
        char *argument = line;
        const char *verb = strsep(&argument, " ");
        int length = -1;
        if (strcmp(verb, "read") == 0 && (length = list_directory(argument)) < 0) length = read_file(argument);
        if (strcmp(verb, "stat") == 0) length = describe_file(argument);
        if (strcmp(verb, "create") == 0) length = create_file(argument);
        if (strcmp(verb, "get") == 0) length = http_get(argument);
        if (strcmp(verb, "dns") == 0) length = dns_query(argument);
        if (strcmp(verb, "times") == 0) length = sprintf(output, "%f %f", started, ready);
        if (strcmp(verb, "process") == 0) length = sprintf(output, "%d %d %s", isatty(1), has_open_input, getcwd(directory, sizeof directory));
        if (strcmp(verb, "exit") == 0) return atoi(argument);
        struct iovec response[] = {{line, sprintf(line, "%d\n", length)}, {output, length > 0 ? length : 0}};
        writev(RESPONSE_FD, response, 2);
    }
}
