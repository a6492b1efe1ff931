// Package lint checks rules of STYLE.md that need only the go command: the direction of imports,
// the use of libraries, and forbidden names of packages. It also checks the links and tables of the
// documentation. It has only tests.
package lint
