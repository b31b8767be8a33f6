// Package cli holds the terminal helpers that kvctl, kvnode and kvbench share: aligned tables,
// byte sizes, number formatting, a progress bar, interruptible input, usage errors and the version
// string.
//
//	g := cli.NewGrid(0) // left-align column 0 and right-align the others
//	g.Row("level", "tables", "size")
//	g.Row("L0", 4, cli.Bytes(12<<20))
//	g.Print(os.Stdout)
//
// The functions and Progress are safe for concurrent use. A Grid is not.
package cli
