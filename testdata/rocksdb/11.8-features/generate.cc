// Writes the databases of this directory with RocksDB 11.8.1. See ../README.md.
#include <rocksdb/advanced_compression.h>
#include <rocksdb/convenience.h>
#include <rocksdb/db.h>
#include <rocksdb/sst_file_writer.h>
#include <rocksdb/table.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <functional>
#include <iostream>

using namespace rocksdb;
using std::string;
namespace fs = std::filesystem;

static void Must(const Status& s) {
  if (!s.ok()) {
    std::cerr << s.ToString() << "\n";
    exit(1);
  }
}

static string Key(int i) { return "key" + std::to_string(100000 + i); }

static string Value(int i, size_t size) {
  string v;
  while (v.size() < size) v += "value " + std::to_string(i) + ", ";
  return v.substr(0, size);
}

static string Hex(const Slice& s) {
  string h = s.ToString(true);
  std::transform(h.begin(), h.end(), h.begin(), ::tolower);
  return h;
}

// Fill writes n keys, then overwrites and deletes some of them, with a flush after each step.
static void Fill(DB* db, int n = 1500) {
  for (int i = 0; i < n; i++) Must(db->Put({}, Key(i), Value(i, i % 200)));
  Must(db->Flush({}));
  for (int i = 0; i < n; i += 7) Must(i % 2 ? db->Delete({}, Key(i)) : db->Put({}, Key(i), "new"));
  Must(db->Flush({}));
}

// Make runs write on a new database, and copies the directory while the database is still open.
static void Make(const string& name, const string& settings, std::function<void(DB*)> write,
                 std::function<void(Options&)> configure = [](Options&) {}) {
  Options o;
  Must(GetOptionsFromString({}, "create_if_missing=true;disable_auto_compactions=true;" + settings, &o));
  configure(o);
  fs::create_directory(name);
  std::unique_ptr<DB> db;
  Must(DB::Open(o, name + "/db", &db));
  write(db.get());
  fs::copy(name + "/db", name + "/copy");
  std::ofstream expect(name + "/expect.txt");
  std::unique_ptr<Iterator> it(db->NewIterator({}));
  for (it->SeekToFirst(); it->Valid(); it->Next()) expect << Hex(it->key()) << " " << Hex(it->value()) << "\n";
  Must(it->status());
  it.reset();
  db.reset();
  fs::remove_all(name + "/db");
  fs::rename(name + "/copy", name + "/db");
  fs::remove(name + "/db/LOG");
  std::ofstream(name + "/about.txt") << "RocksDB 11.8.1, options: " << settings << "\n";
}

static void Ingest(DB* db, bool embed, std::function<void(SstFileWriter&)> write) {
  SstFileWriter w(EnvOptions(), db->GetOptions());
  string path = db->GetName() + "/../external.sst";
  Must(embed ? w.OpenWithEmbeddedBlobs(path, {}) : w.Open(path));
  write(w);
  Must(w.Finish());
  Must(db->IngestExternalFile({path}, {}));
}

struct CustomManager : CompressionManagerWrapper {
  CustomManager() : CompressionManagerWrapper(GetBuiltinV2CompressionManager()) {}
  const char* Name() const override { return "Acme"; }
  const char* CompatibilityName() const override { return "Acme"; }
};

int main() {
  const string table = "block_based_table_factory=";
  auto fill = [](DB* db) { Fill(db); };
  Make("uncompressed", "compression=kNoCompression", fill);
  Make("dictionary", "compression=kZSTD;compression_opts={max_dict_bytes=4096;max_dict_buffer_bytes=32768}", fill);
  Make("super-blocks",
       table + "{super_block_alignment_size=16384;super_block_alignment_space_overhead_ratio=4;index_block_restart_interval=8}",
       fill);
  Make("separate-kv-hash",
       table + "{format_version=5;separate_key_value_in_data_block=true;data_block_index_type=kDataBlockBinaryAndHash}",
       [](DB* db) {
         Fill(db);
         Ingest(db, false, [](SstFileWriter& w) {
           for (int i = 0; i < 300; i += 3) Must(w.Put(Key(i), Value(-i, 40)));
         });
       });
  Make("timed-put", "compaction_style=kCompactionStyleUniversal;preclude_last_level_data_seconds=1000000", [](DB* db) {
    Fill(db);
    for (int round = 0; round < 2; round++) {
      WriteBatch b;
      for (int i = round; i < 300; i += 3) Must(b.TimedPut(db->DefaultColumnFamily(), Key(i), Value(-i, i % 50), time(nullptr) - 500000));
      Must(db->Write({}, &b));
      if (round == 0) Must(db->Flush({}));
    }
  });
  Make("embedded-blobs", "", [](DB* db) {
    Fill(db);
    Ingest(db, true, [](SstFileWriter& w) {
      for (int i = 0; i < 120; i++) {
        string v = Value(-i, i % 3 ? 3000 : 10), other = Value(i, i % 5 ? 10 : 3000);
        Must(i % 2 ? w.Put(Key(i), v) : w.PutEntity(Key(i), {{"", v}, {"other", other}}));
      }
    });
  });
  // Every column is in a blob file. Keys 0, 4, ... expire in the year 2255, and keys 1, 5, ... have
  // no default column. Some keys are overwritten before a compaction, and some after it.
  Make("blob-columns", "enable_blob_files=true;min_blob_size=0", [](DB* db) {
    const uint64_t millis = 9000000000000;
    for (int n : {40, 8, 4}) {
      for (int i = 0; i < n; i++) {
        string v = Value(i + n, 30000), other = Value(-i, 30000);
        WideColumns columns{{"other", other}};
        if (i % 4 != 1) columns.emplace_back("", v);
        if (i % 4 == 0) columns.emplace_back("cambium.expiry", Slice(reinterpret_cast<const char*>(&millis), 8));
        Must(db->PutEntity({}, db->DefaultColumnFamily(), Key(i), columns));
      }
      Must(n == 8 ? db->CompactRange({}, nullptr, nullptr) : db->Flush({}));
    }
  });
  // The newer L0 table has the lower sequence numbers, so only the epoch numbers give the order.
  Make("epoch-order", "", [](DB* db) {
    const Snapshot* s = db->GetSnapshot();  // keeps the compaction from zeroing sequence numbers
    for (auto k : {"k", "m"}) Must(db->Put({}, k, "old"));
    Must(db->Flush({}));
    Must(db->Put({}, "k", "new"));
    Ingest(db, false, [](SstFileWriter& w) { Must(w.Put("m", "ingested")); });
    ColumnFamilyMetaData meta;
    db->GetColumnFamilyMetaData(&meta);
    std::vector<string> files;
    for (auto& f : meta.levels[0].files) files.push_back(f.name);
    Must(db->CompactFiles({}, files, 0));
    db->ReleaseSnapshot(s);
    Must(db->Flush({}));
  });
  Make("blob-direct-unflushed",
       "allow_concurrent_memtable_write=false;enable_blob_files=true;min_blob_size=100;enable_blob_direct_write=true",
       [](DB* db) { Must(db->Put({}, Key(0), Value(0, 1000))); });
  Make("custom-compression", "compression=kLZ4Compression", fill,
       [](Options& o) { o.compression_manager = std::make_shared<CustomManager>(); });
  Make("plain-table", "allow_mmap_reads=true", [](DB* db) { Fill(db, 50); },
       [](Options& o) { o.table_factory.reset(NewPlainTableFactory({.hash_table_ratio = 0})); });
}
