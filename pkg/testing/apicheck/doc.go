// Command apicheck fails if today's Go API breaks a program that was written for a release. "make check-api" runs it in
// the root of the checkout. docs/packages.md states the promise, and .ci/api-changes lists the exceptions.
//
// It type-checks the declarations of each release, straight from git, against today's compiled libraries. So it compiles
// and downloads nothing for a release. Then it describes each exported name by a few facts, which must still hold today.
//
// We do not use golang.org/x/exp/cmd/apidiff. It reports a type that has moved below internal/ with an alias behind it,
// and from then on it ignores that type's fields and methods.
package main
