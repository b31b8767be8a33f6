// Package inspect describes databases and their files: tables, write-ahead logs and manifests. It
// produces the reports that kvctl prints.
//
//	t, err := inspect.OpenTable("data/000012.sst")
//	if err != nil { ... }
//	defer t.Close()
//	report, err := t.Describe(false)
//	if err != nil { ... }
//	err = inspect.NewPrinter(os.Stdout, inspect.Text, inspect.Style{}).Report(report)
//
// Each result is a plain value that implements Report. A Printer writes reports as text, JSON or
// JSON Lines. Scripts depend on the JSON field names, so add fields instead of renaming them. Keys
// and values appear in "key" and "value" if they are valid UTF-8, and otherwise as base64 in
// "key64" and "value64". Sizes are in bytes, and times are RFC 3339 in UTC.
//
// The package never creates or modifies a file. Use errors.Is with engine.ErrCorruption and
// engine.ErrUnsupported to classify its errors.
//
// A Printer or TableFile is not safe for concurrent use. The package does not modify a report after
// returning it.
package inspect
