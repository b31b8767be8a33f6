package inspect

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
)

// Format is the output format of a Printer.
type Format string

// The output formats.
const (
	Text      Format = "table" // human-readable text
	JSON      Format = "json"  // one indented document
	JSONLines Format = "jsonl" // one JSON object per line
)

// ParseFormat returns the format with the given name.
func ParseFormat(s string) (Format, error) {
	switch f := Format(s); f {
	case Text, JSON, JSONLines:
		return f, nil
	}
	return "", fmt.Errorf("output format %q: want %s, %s or %s", s, Text, JSON, JSONLines)
}

// Style controls text output. The zero value escapes keys and values, truncates long values and
// uses no color.
type Style struct {
	Hex   bool // print keys and values in lowercase hex
	Full  bool // do not truncate long values
	Color bool // print headings in bold and problems in red
}

func (s Style) paint(code, text string) string {
	if !s.Color || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

func (s Style) heading(text string) string { return s.paint("1", text) }
func (s Style) problem(text string) string { return s.paint("31", text) }

// Report is a result that a Printer can write. Its JSON form is produced by encoding/json.
type Report interface {
	// WriteText writes the report as human-readable text. It ignores write errors, so w must record
	// them.
	WriteText(w io.Writer, s Style)
}

// Printer writes one document in one format. Either call Report once, or build the document from
// Field and list calls and then call Close. Output is buffered, and Report or Close returns the
// first write error.
//
// In the JSON format, the document is one object, and Field and BeginList add its fields. In the
// JSON Lines format, each call to Report, Field or Item writes one line, and Field wraps its report
// in an object with a single field.
type Printer struct {
	w      *bufio.Writer
	format Format
	style  Style
	fields int // fields written to the JSON document
	items  int // items written to the current list
	inList bool
	err    error // first JSON encoding error
}

// NewPrinter returns a Printer that writes to w.
func NewPrinter(w io.Writer, format Format, style Style) *Printer {
	return &Printer{w: bufio.NewWriterSize(w, 64<<10), format: format, style: style}
}

// Report writes r as the whole document and flushes the output.
func (p *Printer) Report(r Report) error {
	switch p.format {
	case Text:
		r.WriteText(p.w, p.style)
	case JSON:
		p.encode(r, "", "  ")
		p.w.WriteByte('\n')
	case JSONLines:
		p.encode(r, "", "")
		p.w.WriteByte('\n')
	}
	return p.flush()
}

// Field writes r as a named field of the document.
func (p *Printer) Field(name string, r Report) {
	switch p.format {
	case Text:
		r.WriteText(p.w, p.style)
	case JSON:
		p.beginField(name)
		p.encode(r, "  ", "  ")
	case JSONLines:
		fmt.Fprintf(p.w, "{%q:", name)
		p.encode(r, "", "")
		p.w.WriteString("}\n")
	}
}

// BeginList starts a named field whose value is a list.
func (p *Printer) BeginList(name string) {
	p.items, p.inList = 0, true
	if p.format == JSON {
		p.beginField(name)
		p.w.WriteByte('[')
	}
}

// Item appends r to the current list. It returns an error if JSON encoding has failed.
func (p *Printer) Item(r Report) error {
	switch p.format {
	case Text:
		r.WriteText(p.w, p.style)
	case JSON:
		if p.items > 0 {
			p.w.WriteByte(',')
		}
		p.w.WriteString("\n    ")
		p.encode(r, "", "")
	case JSONLines:
		p.encode(r, "", "")
		p.w.WriteByte('\n')
	}
	p.items++
	return p.err
}

// EndList ends the current list, if there is one.
func (p *Printer) EndList() {
	if p.format == JSON && p.inList {
		if p.items > 0 {
			p.w.WriteString("\n  ")
		}
		p.w.WriteByte(']')
	}
	p.inList = false
}

// Close ends any open list and the document, and flushes the output. If err is not nil, Close
// returns it, and in the JSON format also writes it as the field "error". Otherwise Close returns
// the first write or encoding error.
func (p *Printer) Close(err error) error {
	p.EndList()
	if p.format == JSON {
		if err != nil {
			p.beginField("error")
			b, _ := json.Marshal(err.Error())
			p.w.Write(b)
		}
		if p.fields == 0 {
			p.w.WriteByte('{')
		}
		p.w.WriteString("\n}\n")
	}
	e := p.flush()
	if err == nil {
		err = e
	}
	return err
}

// flush writes the buffered output and returns any write or encoding error.
func (p *Printer) flush() error {
	if err := p.w.Flush(); err != nil {
		return err
	}
	return p.err
}

func (p *Printer) beginField(name string) {
	if p.fields == 0 {
		p.w.WriteByte('{')
	} else {
		p.w.WriteByte(',')
	}
	fmt.Fprintf(p.w, "\n  %q: ", name)
	p.fields++
}

func (p *Printer) encode(v any, prefix, indent string) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent(prefix, indent)
	if err := enc.Encode(v); err != nil {
		if p.err == nil {
			p.err = err
		}
		return
	}
	p.w.Write(bytes.TrimRight(b.Bytes(), "\n"))
}
