// Package display writes the output of subcommands: tables, keys and values, diffs, progress and questions. It also
// runs the pager.
package display
