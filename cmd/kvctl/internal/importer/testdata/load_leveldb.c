// Usage: load_leveldb DIR
//
// Stores the pairs on stdin in a new database of C++ LevelDB. Each key and each value is preceded by
// its length, as four bytes in the machine's byte order.
#include <leveldb/c.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

static char *read_field(uint32_t *len) {
  if (fread(len, sizeof *len, 1, stdin) != 1) return NULL;
  char *field = malloc(*len + 1);
  if (fread(field, 1, *len, stdin) != *len) abort();
  return field;
}

int main(int argc, char **argv) {
  char *err = NULL, *key;
  uint32_t key_len, value_len;
  leveldb_options_t *opts = leveldb_options_create();
  leveldb_options_set_create_if_missing(opts, 1);
  leveldb_options_set_write_buffer_size(opts, 1 << 20);
  leveldb_writeoptions_t *write_opts = leveldb_writeoptions_create();
  leveldb_t *db = leveldb_open(opts, argv[1], &err);
  while (!err && (key = read_field(&key_len))) {
    char *value = read_field(&value_len);
    leveldb_put(db, write_opts, key, key_len, value, value_len, &err);
    free(key);
    free(value);
  }
  if (err) {
    fprintf(stderr, "%s\n", err);
    return 1;
  }
  leveldb_close(db);
  return 0;
}
