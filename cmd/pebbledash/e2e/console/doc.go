// Package console tests the pages of the console (gateway/operators/console) in a browser, on a store that a kube-apiserver has
// filled.
//
//	make console
//
// TestUnhealthyCluster mounts a small file system, which requires root. TestClockAndLateBackups builds a program with a
// wrong clock, which is quick only with the GOFLAGS of make.
//
// The tests need Chromium, axe-core and a kube-apiserver, and are skipped without them. install.sh installs the first
// two, and benchmarks/peers/build.sh builds kube-apiserver. With -pictures=FOLDER the tests take screenshots of all
// pages: light and dark, wide and narrow.
package console
