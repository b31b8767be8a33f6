package host

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/internal/sysinfo"
)

// doctorSchema identifies the JSON format of Diagnosis.
const doctorSchema = "cambium.doctor/1"

// Diagnosis holds the results of Doctor's checks.
type Diagnosis struct {
	Schema string  `json:"schema"`
	Dir    string  `json:"dir"`
	Checks []Check `json:"checks"`
}

// Check is the result of one check. Status is one of:
//   - "ok"
//   - "info", for a fact that is neither good nor bad
//   - "warn", if measurements will be less accurate or less complete
//   - "fail", if kvbench cannot run
type Check struct {
	Name   string `json:"name"`
	Status string `json:"status"`
	Value  string `json:"value"`
	Advice string `json:"advice,omitempty"`
	// Number is the numeric form of Value, if it has one, in bytes, seconds or as a count.
	Number float64 `json:"number,omitempty"`
}

// Doctor checks the properties of the machine that benchmarks depend on: CPUs, memory and its
// limits, the kernel, the clock, and the file system that contains dir. It keeps all CPUs busy for
// one second and writes a temporary 1 MiB file. dir need not exist.
func Doctor(dir string) Diagnosis {
	d := Diagnosis{Schema: doctorSchema, Dir: dir}
	d.processors()
	d.pauses()
	d.memory()
	d.software()
	d.clock()
	d.limits()
	d.fileSystem(sysinfo.ExistingParent(dir))
	d.tools()
	return d
}

// Err returns a *cli.CheckError that lists the failed checks, or nil if there are none.
func (d Diagnosis) Err() error {
	var failed []string
	for _, c := range d.Checks {
		if c.Status == "fail" {
			failed = append(failed, c.Name+": "+c.Value)
		}
	}
	if failed == nil {
		return nil
	}
	return &cli.CheckError{Problems: failed}
}

// WriteJSON writes the diagnosis as indented JSON.
func (d Diagnosis) WriteJSON(w io.Writer) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(d)
}

func (d *Diagnosis) add(c Check) { d.Checks = append(d.Checks, c) }

func (d *Diagnosis) processors() {
	use, have := runtime.GOMAXPROCS(0), runtime.NumCPU()
	c := Check{Name: "processors", Status: "ok", Number: float64(use), Value: fmt.Sprintf("%d usable of %d", use, have)}
	if model := sysinfo.CPUModel(); model != "" {
		c.Value += ", " + model
	}
	if use < 2 {
		c.Status = "warn"
		c.Advice = "use at least 2 CPUs: on one CPU, compaction competes with foreground operations"
	}
	d.add(c)
}

func (d *Diagnosis) pauses() {
	p := MeasurePauses(time.Second)
	c := Check{Name: "CPU pauses", Status: "ok", Number: p.Longest.Seconds(), Value: p.String()}
	if p.Share > 0.05 || p.Longest > 5*time.Millisecond {
		c.Status = "warn"
		c.Advice = "measure on an idle machine, or compare ratios within one run instead of absolute latencies: " +
			"other processes or the hypervisor are taking CPU time"
	}
	d.add(c)
}

func (d *Diagnosis) memory() {
	total, available := sysinfo.Memory()
	c := Check{Name: "memory", Status: "ok", Number: float64(total), Value: "unknown"}
	switch {
	case total == 0:
		c.Status = "info"
	case available < 1<<30:
		c.Status = "warn"
		c.Advice = "less than 1 GiB is available: choose --memory and --keys to fit"
		fallthrough
	default:
		c.Value = fmt.Sprintf("%s, %s available", cli.Bytes(total), cli.Bytes(available))
	}
	d.add(c)
	limit, where := sysinfo.CgroupMemoryLimit()
	c = Check{Name: "memory cgroup", Status: "info", Value: "no limit", Number: float64(limit)}
	if limit > 0 {
		c.Value = cli.Bytes(limit) + " set in " + where
	}
	d.add(c)
}

func (d *Diagnosis) software() {
	c := Check{Name: "kernel", Status: "info", Value: kernelRelease() + " " + runtime.GOOS + "/" + runtime.GOARCH}
	if runtime.GOOS != "linux" {
		c.Status = "warn"
		c.Advice = "direct I/O and per-process I/O counters need Linux"
	}
	d.add(c)
	zstd := "zstd in C (cgo)"
	if !sysinfo.Cgo {
		zstd = "zstd in Go (CGO_ENABLED=0)"
	}
	d.add(Check{Name: "program", Status: "info", Value: runtime.Version() + ", " + zstd})
	if _, ok := readIO(); ok {
		d.add(Check{Name: "I/O counters", Status: "ok", Value: "/proc/self/io is readable"})
	} else {
		d.add(Check{
			Name: "I/O counters", Status: "warn", Value: "/proc/self/io is not readable",
			Advice: "use a kernel with CONFIG_TASK_IO_ACCOUNTING, or the engine's write counters cannot be verified",
		})
	}
}

func (d *Diagnosis) clock() {
	source := clockSource()
	c := Check{Name: "clock source", Status: "ok", Value: source}
	switch source {
	case "tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page", "riscv_clocksource":
	case "":
		c.Status, c.Value = "info", "unknown"
	default:
		c.Status = "warn"
		c.Advice = "use the tsc clock source if it is stable: reading this clock takes a system call, which inflates short latencies"
	}
	cost := clockCost()
	c.Value += fmt.Sprintf(", %s to read", cli.Seconds(cost))
	c.Number = cost.Seconds()
	d.add(c)
}

func (d *Diagnosis) limits() {
	files, ok := openFileLimit()
	if !ok {
		return
	}
	c := Check{Name: "open files", Status: "ok", Number: float64(files), Value: cli.Count(files) + " allowed"}
	if files < 4096 {
		c.Status = "warn"
		c.Advice = "large databases are faster with a few thousand open tables: raise the limit with ulimit -n 65536"
	}
	d.add(c)
}

func (d *Diagnosis) fileSystem(dir string) {
	name, free, err := sysinfo.FileSystem(dir)
	if err != nil {
		d.add(Check{Name: "file system", Status: "fail", Value: err.Error(), Advice: "choose another --dir"})
		return
	}
	c := Check{Name: "file system", Status: "ok", Number: float64(free), Value: fmt.Sprintf("%s at %s, %s free", name, dir, cli.Bytes(free))}
	switch {
	case name == "tmpfs" || name == "ramfs":
		c.Status = "warn"
		c.Advice = "choose a --dir on a disk: a memory-backed file system has no direct I/O, no I/O counters and no device to measure"
	case free < 4<<30:
		c.Status = "warn"
		c.Advice = "free some space: loading a million 1000-byte values takes about 4 GiB"
	}
	d.add(c)
	probe, err := os.MkdirTemp(dir, ".kvbench-doctor-*")
	if err != nil {
		d.add(Check{Name: "writable", Status: "fail", Value: err.Error(), Advice: "choose a --dir that this user can write to"})
		return
	}
	defer os.RemoveAll(probe)
	d.Checks = append(d.Checks, checkDevice(filepath.Join(probe, "probe"))...)
}

func (d *Diagnosis) tools() {
	var have, lack []string
	for _, tool := range []string{"ldb", "sst_dump"} {
		if path, err := exec.LookPath(tool); err == nil {
			have = append(have, path)
		} else {
			lack = append(lack, tool)
		}
	}
	c := Check{Name: "RocksDB tools", Status: "ok", Value: strings.Join(have, ", ")}
	if lack != nil {
		c.Status = "info"
		c.Value = strings.TrimPrefix(c.Value+", no "+strings.Join(lack, ", no "), ", ")
		c.Advice = "apt-get install rocksdb-tools, to inspect databases with RocksDB's own tools"
	}
	d.add(c)
}
