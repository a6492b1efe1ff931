// Package flagforms lets flags take sizes, durations and lists as people type them. The server's options and the commands
// pass all their flags to [Accept], which goes by a flag's type and name. So a new flag needs no code for this.
//
// # Invariants
//
//  1. A form that pflag reads keeps its meaning.
//  2. A repeated list flag adds to its list, or else the member warns of what it has dropped. A repeat of etcd's
//     flags replaces the list.
//
// Nothing here may be called concurrently for one flag.
package flagforms
