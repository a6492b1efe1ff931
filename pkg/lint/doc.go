// Package lint enforces the rules of STYLE.md that need no tool other than the go command: the direction of imports,
// the use of libraries, the names of packages and files, the doc.go files, the wording of comments and texts, advice
// of harsh steps, and the log key for errors. It refuses packed assignments and conditions. It also checks the links
// and tables of the documentation. It has only tests.
package lint
