// Package calls lists the functions of this module that one put enters in a running member, and
// checks the tables of docs/architecture.md against them. It has only tests.
package calls
