// Package plot holds the chart code that the console and kvbench's HTML report share. The console
// serves Script as a file, and the report inlines it before its own script.
package plot

import _ "embed" // for Script

// Script is a JavaScript module without imports that draws axes and lines in SVG. Callers must not
// modify it.
//
//go:embed plot.js
var Script string
