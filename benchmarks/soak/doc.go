// Command soak plots the samples of "make soak". It reads their CSV file from stdin, and writes SVG to stdout.
package main
