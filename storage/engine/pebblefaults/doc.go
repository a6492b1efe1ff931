// Package pebblefaults has one test for each fault of Pebble that storage/engine works around. The tests use Pebble alone,
// so each can go into a report as it is, with the helpers in setup_test.go.
//
// A test passes while its fault exists. Once a new version of Pebble has mended the fault, the test fails, and names the
// workaround. Remove the test together with it, if the tests of storage/engine and storage/member still pass. They try more
// cases than the one that is shown here.
package pebblefaults
