// Command wide times every row of benchmarks/rows beside etcd, and prints the worst ratio first. benchmarks/README.md has
// the method.
//
// # Files
//
//	main.go     the flags, and the order of stores, rows and members
//	cluster.go  three members with a filled store, and their costs
//	cell.go     one row on one store, through one interface, at one member
//	table.go    the result
package main
