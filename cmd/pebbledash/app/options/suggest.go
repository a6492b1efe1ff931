package options

import "strings"

// nearest returns the name that is most similar to input, or "" if none is similar.
func nearest(input string, names []string) string {
	normalize := func(s string) string {
		return strings.ToLower(strings.NewReplacer("-", "", "_", "", ".", "", " ", "").Replace(s))
	}
	input = normalize(input)
	// Allow one typo for every four characters, and at least one.
	bestDistance := max(1, len(input)/4) + 1
	suggestion := ""
	for _, name := range names {
		if len(input)-len(name) > bestDistance {
			continue // The lengths differ too much, so skip the costly comparison.
		}
		if d := distance(input, normalize(name)); d < bestDistance || (d == bestDistance && suggestion != "" && name < suggestion) {
			bestDistance = d
			suggestion = name
		}
	}
	return suggestion
}

// distance returns the edit distance between two strings. An edit inserts, deletes or replaces one letter, or swaps two
// adjacent letters.
func distance(a, b string) int {
	// Row i holds the edit distance from a[:i] to b[:j], for every j.
	before := make([]int, len(b)+1)
	last := make([]int, len(b)+1)
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		spare := before
		before = last
		last = row
		row = spare
		row[0] = i + 1
		for j := range len(b) {
			d := last[j]
			if a[i] != b[j] {
				d++
			}
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				d = min(d, before[j-1]+1)
			}
			row[j+1] = min(d, last[j+1]+1, row[j]+1)
		}
	}
	return row[len(b)]
}
