// Package statuscmd is the command "pebbledash status". It asks the members and prints the result. gateway/operators/checkup has
// the findings, and decides whether a member may be stopped. Package cli adds the command, and has its tests.
package statuscmd
