// The main function of RocksDB's ldb and sst_dump, which conda-forge's package does not include.
// .ci/tools installs the program under both names, and the name selects the tool.
#include <rocksdb/ldb_tool.h>
#include <rocksdb/sst_dump_tool.h>

#include <string_view>

int main(int argc, char** argv) {
  if (std::string_view(argv[0]).ends_with("sst_dump")) {
    return rocksdb::SSTDumpTool().Run(argc, argv);
  }
  return rocksdb::LDBTool().RunAndReturn(argc, argv);
}
