// Package languages tests a member with common JavaScript and Python client libraries, which do not use Go's HTTP/2. A
// client is skipped unless install.sh has installed it. The package has only tests.
package languages
