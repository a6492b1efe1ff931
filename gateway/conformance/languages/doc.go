// Package languages runs JavaScript and Python clients against a member. Each uses a common library, and
// an HTTP/2 implementation other than Go's. The package has only tests. They skip clients that install.sh
// has not installed.
package languages
