// Command testlog reads the output of make targets whose tests ran with -json. .ci/run uses it.
//
//	testlog         prints what go test would have printed without -json and -v
//	testlog FILE    lists the skipped tests, and fails unless FILE expects them all
//
// A test does not count as skipped if the input also shows a run of it. Each line of FILE is a comment (#), or a regular
// expression for "package test: reason".
package main
