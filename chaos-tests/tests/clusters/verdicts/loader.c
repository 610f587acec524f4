/* A preloaded extension that loads its versioned library in the first query of each session, as TimescaleDB does.
 * It needs no headers of PostgreSQL, because it borrows the magic block of the module MODEL. */
#include <dlfcn.h>

extern void (*post_parse_analyze_hook)(void *, void *, void *);
extern void load_file(const char *name, _Bool restricted);

const void *Pg_magic_func(void) {
    return ((const void *(*)(void))dlsym(dlopen(MODEL, RTLD_LAZY), "Pg_magic_func"))();
}

static void load(void *state, void *query, void *jumble) {
    static _Bool loaded;
    if (!loaded)
        load_file(VERSIONED, 0);
    loaded = 1;
}

void _PG_init(void) { post_parse_analyze_hook = load; }
