// musl-resolve NAME...: prints for each name whether musl finds it. Unlike glibc, musl queries all name servers at once, and
// stops its search at a response without an address.
#include <netdb.h>
#include <stdio.h>

int main(int argc, char **argv) {
    for (int i = 1; i < argc; i++) {
        struct addrinfo *addresses;
        int error = getaddrinfo(argv[i], NULL, NULL, &addresses);
        puts(error == 0 ? "found" : error == EAI_NONAME ? "unknown" : gai_strerror(error));
    }
    return 0;
}
