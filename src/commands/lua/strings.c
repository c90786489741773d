// Adds long strings to Lua's table of all strings, with a hash of all their bytes.
//
// Lua 5.1 hashes at most 32 bytes of a string. Jobs that differ only in an id then share one chain of the
// table, and reading them takes quadratic time. src/build.rs redirects the calls of `luaS_newlstr` to this file.
//
// Lua doesn't export its internal headers. The declarations below follow lobject.h, lstate.h and lgc.h of
// 5.1.5, which is the last release of 5.1.

#include <limits.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

// The original hashes all bytes of a shorter string. Strings of different lengths are never equal, so each
// string is always looked up with the same hash.
enum { LONG_BYTES = 32 };

// `LUA_TSTRING`.
enum { STRING_TYPE = 4 };

// The two colours of objects that the garbage collector hasn't reached. They swap roles in each cycle.
enum { WHITES = 3 };

// `TString`. Its bytes and a zero follow it.
typedef union String {
    double alignment;
    struct {
        union String *next;
        unsigned char type, colour, keyword;
        unsigned int hash;
        size_t length;
    };
} String;

// The beginning of `global_State`.
typedef struct {
    String **chains;
    unsigned int string_count;
    int chain_count;  // A power of 2.
    void *allocator, *allocator_data;
    unsigned char current_white;
} Shared;

// The beginning of `lua_State`.
typedef struct {
    void *next;
    unsigned char type, colour, status;
    void *top, *base;
    Shared *shared;
} Thread;

String *__real_luaS_newlstr(Thread *thread, const char *bytes, size_t length);
void luaS_resize(Thread *thread, int chain_count);
// Without memory, it raises a Lua error and doesn't return.
void *luaM_realloc_(Thread *thread, void *block, size_t old_size, size_t size);

static uint64_t mix(uint64_t hash, const char *bytes) {
    const uint64_t golden_ratio = 0x9e3779b97f4a7c15;
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    hash = (hash ^ word) * golden_ratio;
    return hash ^ hash >> 32;
}

// There are at least 8 bytes. The last word may overlap the one before it.
static unsigned int hash_of(const char *bytes, size_t length) {
    const size_t last = length - sizeof(uint64_t);
    uint64_t hash = length;
    for (size_t at = 0; at < last; at += sizeof(uint64_t)) {
        hash = mix(hash, bytes + at);
    }
    // Lua uses the low bits. The second round carries the highest byte of the last word there.
    return (unsigned int)mix(mix(hash, bytes + last), bytes);
}

static String **chain_of(Shared *shared, unsigned int hash) {
    return &shared->chains[hash & (unsigned int)(shared->chain_count - 1)];
}

static String *insert(Thread *thread, const char *bytes, size_t length, unsigned int hash) {
    Shared *shared = thread->shared;
    // The bytes are in memory, so the sum can't overflow.
    String *string = luaM_realloc_(thread, NULL, 0, sizeof(String) + length + 1);
    String **chain = chain_of(shared, hash);
    string->next = *chain;
    string->type = STRING_TYPE;
    string->colour = shared->current_white & WHITES;
    string->keyword = 0;
    string->hash = hash;
    string->length = length;
    char *text = (char *)(string + 1);
    memcpy(text, bytes, length);
    text[length] = '\0';
    *chain = string;
    shared->string_count++;
    if (shared->string_count > (unsigned int)shared->chain_count && shared->chain_count < INT_MAX / 2) {
        luaS_resize(thread, 2 * shared->chain_count);
    }
    return string;
}

String *__wrap_luaS_newlstr(Thread *thread, const char *bytes, size_t length) {
    if (length < LONG_BYTES) {
        return __real_luaS_newlstr(thread, bytes, length);
    }
    Shared *shared = thread->shared;
    const unsigned int hash = hash_of(bytes, length);
    for (String *string = *chain_of(shared, hash); string != NULL; string = string->next) {
        if (string->hash == hash && string->length == length && memcmp(string + 1, bytes, length) == 0) {
            // With the white of the last cycle, the collector is about to free it.
            if (string->colour & ~shared->current_white & WHITES) {
                string->colour ^= WHITES;
            }
            return string;
        }
    }
    return insert(thread, bytes, length, hash);
}
