// Package console clicks through the pages of the console (gateway/console) in a browser, on a
// store that a kube-apiserver has filled.
//
//	make console
//
// TestSickCluster mounts a small file system, which requires root.
//
// The tests need Chromium and axe-core (install.sh), and a kube-apiserver in the cache
// (benchmarks/peers/build.sh), and are skipped without them. With -pictures=FOLDER they take
// screenshots of all pages: light and dark, wide and narrow.
package console
