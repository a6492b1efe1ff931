// Package calls records which functions of this module a member calls for one put. It checks the tables of
// docs/architecture.md against those calls. It has only tests.
package calls
