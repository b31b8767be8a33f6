// Package tidy checks the repository's conventions. It contains only tests, which verify that:
//
//   - imports follow the layers in imports_test.go
//   - the engine's module stands alone and links only a short list of dependencies
//   - the client's module does not depend on the server's modules
//   - comments wrap at 100 columns
//   - a line has one statement, and && within || is in parentheses
//   - tests and their harnesses use no unseeded randomness
//   - ARCHITECTURE.md names every package, and links and paths in the documents resolve
//   - the code blocks of the README and the guides run and print the output shown
//
// The rules that a linter can check are in .golangci.yml.
package tidy
