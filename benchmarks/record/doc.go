// Package record defines the machine-readable form of results: lines of JSON. The first line
// describes the machine and the command. Each further line is one server's part of a table row.
package record
