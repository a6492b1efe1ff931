// Package olddata gives tests the files that each release has written. cmd/pebbledash/e2e/olddata makes them with the
// release's own program, and describes them. They are in testdata/, in one archive for each release.
package olddata
