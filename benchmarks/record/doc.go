// Package record reads and writes benchmark results as lines of JSON. The first line describes the machine and the
// command. Each further line holds one server's measurements for one table row.
package record
