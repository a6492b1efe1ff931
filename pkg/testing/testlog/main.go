package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

func main() {
	log.SetFlags(0)
	if err := run(os.Args[1:], os.Stdin, os.Stdout); err != nil {
		log.Fatal("error: ", err)
	}
}

func run(args []string, in io.Reader, out io.Writer) error {
	if len(args) == 0 {
		_, err := read(in, out)
		return err
	}
	expected, err := os.ReadFile(args[0])
	if err != nil {
		return err
	}
	var patterns []*regexp.Regexp
	for line := range strings.Lines(string(expected)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			pattern, err := regexp.Compile(line)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			patterns = append(patterns, pattern)
		}
	}
	skips, err := read(in, io.Discard)
	for _, skip := range skips {
		if slices.ContainsFunc(patterns, func(p *regexp.Regexp) bool { return p.MatchString(skip) }) {
			fmt.Fprintln(out, "skipped:", skip)
		} else {
			err = errors.Join(err, fmt.Errorf("%s does not expect this skip: %s", args[0], skip))
		}
	}
	return err
}

// message matches the first line of a test's message, after the file and the line number.
var message = regexp.MustCompile(`(?m)^ +\S+\.go:\d+: (.*)`)

// read prints the results of packages, the output of failed tests, and the lines that are not JSON. It returns the tests
// that were only ever skipped, with their messages.
func read(in io.Reader, out io.Writer) (skips []string, _ error) {
	// The keys are "package test". A test's output is kept until it ends.
	output := map[string][]byte{}
	skipped := map[string]string{}
	ran := map[string]bool{}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 1<<30)
	for lines.Scan() {
		var e struct{ Action, Package, Test, Output string }
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Action == "" {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		name := strings.TrimPrefix(e.Package, "github.com/pebbledash/pebbledash/") + " " + e.Test
		switch {
		case e.Test == "" && e.Action == "fail":
			// After a panic or a timeout, tests have no result of their own.
			for _, test := range slices.Sorted(maps.Keys(output)) {
				if strings.HasPrefix(test, name) {
					fmt.Fprintf(out, "--- FAIL: %s did not end\n%s", test, output[test])
					delete(output, test)
				}
			}
		case e.Output == "PASS\n", strings.HasPrefix(e.Output, "=== "):
		case e.Test == "":
			fmt.Fprint(out, e.Output)
		case e.Action == "output":
			output[name] = append(output[name], e.Output...)
		case e.Action == "skip":
			var messages []string // The reason need not be the last one, because cleanups run later.
			for _, m := range message.FindAllSubmatch(output[name], -1) {
				messages = append(messages, string(m[1]))
			}
			skipped[name] = strings.Join(messages, "; ")
			delete(output, name)
		case e.Action == "fail":
			fmt.Fprintf(out, "%s", output[name])
			fallthrough
		case e.Action == "pass":
			ran[name] = true
			delete(output, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(skipped)) {
		if !ran[name] {
			skips = append(skips, name+": "+skipped[name])
		}
	}
	return skips, lines.Err()
}
