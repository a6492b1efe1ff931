// Package overload sends every kind of large request to a member whose data exceeds its memory limit. It also lets
// crowds of slow watchers resume, and bounds what members allocate for a large value.
//
// The memory limit needs root, for a control group. "make overload" runs it with 5 GB of data in 1 GiB.
package overload
