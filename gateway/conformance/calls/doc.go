// Package calls records the functions of this module that a member calls during one put. It checks that the calls
// listed in docs/architecture.md occur, in that order. It has only tests.
package calls
