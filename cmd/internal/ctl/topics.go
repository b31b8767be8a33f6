package ctl

import "github.com/spf13/cobra"

// helpTopics returns the pages of kvctl help that concern many commands.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{
		{Use: "connecting", Short: "connecting to a cluster", Long: connectingHelp},
		{Use: "formats", Short: "output formats", Long: formatsHelp},
		{Use: "json", Short: "JSON fields", Long: jsonHelp},
		{Use: "outcomes", Short: "unknown outcomes", Long: outcomesHelp},
	}
}

const connectingHelp = `Every command that contacts a cluster needs --endpoint. If the cluster uses TLS, it also
needs --ca, --cert and --key, and a certificate with a sufficient role. To avoid repeating
the flags, set their environment variables:

  export CAMBIUM_ENDPOINT=10.0.0.1:7800,10.0.0.2:7800
  export CAMBIUM_CA=$PWD/certs/ca.crt
  export CAMBIUM_CERT=$PWD/certs/client-admin.crt CAMBIUM_KEY=$PWD/certs/client-admin.key
  export CAMBIUM_NAMESPACE=orders

Commas or newlines separate the addresses in CAMBIUM_ENDPOINT. CAMBIUM_CA, CAMBIUM_CERT and
CAMBIUM_KEY hold the paths of files, not their contents.

A flag overrides its variable, even if the flag is empty. --namespace= selects the keys
outside any namespace, and --ca= --cert= --key= turns TLS off. Commands on local files
ignore all five variables.`

const outcomesHelp = `If a write to a cluster exits with 3, it was not applied. If it exits with 4 or is
interrupted, it may or may not have been applied.

After exit code 4, the error shows the flags with which a repeated command applies the write
at most once. They are --ticket for an eventually consistent write, and --op and --since for
a linearizable one. kvctl resolve tells whether a linearizable write was applied.

You can also choose the operation ID yourself, as 32 hexadecimal digits. Pass it in the
first attempt too, with a --since from just before that attempt. Use an ID for only one write.

A write to a local database exits with 4 if both the write and closing the database failed.
Fix the disk problem, and then read the key to see whether the write was applied.`

const formatsHelp = `Text output may change between releases, so use JSON in scripts. A successful put, del or cas
prints nothing unless -o selects JSON. Progress bars and color appear only on a terminal.

-o json prints one document, and -o jsonl prints one object per line. Sizes are in bytes,
and times are RFC 3339 in UTC. Fields that do not apply may be omitted. kvctl help json
lists the fields.

A key or value that is valid UTF-8 appears in key or value. Otherwise it appears as base64
in key64 or value64. --hex does not affect JSON.

  {"key":"user:1","value":"Ada"}
  {"key64":"/wA=","value64":"3q2+7w=="}
  {"key":"session:7","value":"","expires":"2030-01-02T03:04:05.678Z"}

A collection has type and members in place of value. Each member has name or name64, plus a
value in a hash or a score in a sorted set.

  {"key":"ranks","type":"zset","members":[{"name":"Ada","score":"1.5"}]}

Some commands print a list. With -o jsonl, each element has its own line. With -o json, the
list is a field of the document:

  db scan             pairs
  db families         families
  scan, batch get     items
  batch put           results
  namespace list      namespaces
  cert inspect        certificates
  db backup list, backup list, backup verify
                      backups
  sst dump --entries  entries, after the object table
  wal dump            records, before the object log
  manifest dump       edits, before the object manifest

If such a command fails partway, -o json still prints a complete document, with the message
in error. In a batch, each key that failed has its own error field instead.`

const jsonHelp = `get, batch get, scan and watch print items. An item has these fields:

  key, found  the key, and whether it has a value
  value       the value, if there is exactly one or the namespace's resolver chose one
  expires     the expiry time, if the key has one value and it expires
  siblings    the versions; scan and batch get include them only if there are several
  context     the causal context in base64, for --context
  answered    the nodes in the read quorum, each with node, and fallback_for if a fallback
  repaired    true if a node that answered was stale
  age_ms      with --max-staleness, an upper limit on the age of the result
  version     after a linearizable operation, a number that only grows and can serve as a
              fencing token

A sibling has value or deleted, dot (the identity of its write), past (the causal context of
that write), written and expires. A linearizable write also has op_id.

The main results of the other commands have these fields:

  put, del            op, key, ok, siblings (a count), context, acknowledged, op_id, version
  del --prefix        op, deleted (a count)
  cas                 op, key, ok, mismatch (the reason if not ok), version,
                      current (an item), op_id
  txn                 op, ok, op_id, items (each with key, mismatch, version and, if
                      nothing was written, current)
  load                op, file, pairs, bytes, expired (a count), seconds
  scan --count        count
  counter get         key, total
  counter create      key, shards
  counter add, del    op, key, ok
  resolve             key, op_id, status
  where               key, token, owners, fallbacks
  top                 time, nodes (a count), missing, reads, writes; each key has namespace,
                      key or hidden, operations_per_second, bytes_per_second and nodes
  namespace create    name, resolver, promote, ordered
  cluster status      ring, reported_by, members, metadata, dirty_slots, hints,
                      cluster_version, problems, change (during a topology change), copies;
                      change has id, stage, driver, changes, bytes_planned, bytes_moved,
                      keys_moved and waiting; each copy has node, kind, bytes_done,
                      bytes_total, bytes_per_second and seconds_left
  cluster commit, abort
                      op, id, epoch
  cluster recover     needed, dry_run, removed, emptied, new_metadata, interrupted_change,
                      min_version, may_tear_transactions, ranges; each range has first, last,
                      share, owners, survivors and corrupt
  backup create       id, state, cluster_id, start, end, keys, bytes, stored_bytes,
                      new_bytes, unavailable, may_lack_hinted_writes
  backup restore      the same, and restored_keys, into, lost (keys and ranges); each range
                      has first, last and object
  backup verify       ok, and problems for each damaged backup
  backup prune        deleted, kept, deleted_objects

  db get              key, value, expires
  db put, del, cas    op, key, ok (false if the condition of cas failed)
  db scan --count     count
  db load             the fields of load, and writes (bytes by cause)
  db ingest           op, tables, linked (both counts), bytes, seconds, writes
  db compact          op, bytes_before, bytes_after, seconds, writes, column_families
  db import           op, source, backup, families, pairs, bytes, expiring, max_key_bytes,
                      max_value_bytes, warnings, may_be_incomplete, seconds
  db info, lsm        the report, with the write statistics in cumulative_writes
  db check, db backup verify
                      ok, problems
  db repair           damaged, dry_run, problems, moved, ranges; each range has
                      column_family, start, end, file and reason
  db backup, restore  id, time, source, database_id, files, bytes, copied_bytes`
