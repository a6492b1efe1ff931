package terminal

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v2"
)

// libraryYAML returns the text that YAML must equal.
func libraryYAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	// The YAML parser rejects some characters that JSON allows.
	escaped := strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(EscapeText(string(text)))
	var tree any
	if err := yaml.Unmarshal([]byte(escaped), &tree); err != nil {
		return nil, err
	}
	return yaml.Marshal(sortKeys(tree))
}

func sortKeys(tree any) any {
	switch tree := tree.(type) {
	case map[any]any:
		fields := make(yaml.MapSlice, 0, len(tree))
		for key, value := range tree {
			fields = append(fields, yaml.MapItem{Key: key, Value: sortKeys(value)})
		}
		slices.SortFunc(fields, func(a, b yaml.MapItem) int { return cmp.Compare(a.Key.(string), b.Key.(string)) })
		return fields
	case []any:
		for i, item := range tree {
			tree[i] = sortKeys(item)
		}
	}
	return tree
}

// requireEqualsLibrary puts a string and a number at each kind of place.
func requireEqualsLibrary(t *testing.T, s string, f float64) {
	t.Helper()
	for _, v := range []any{s, []any{s, f}, map[string]any{
		s:        []any{s, []any{s, []any{}}, map[string]any{s: s, "m": map[string]any{s: map[string]any{"a": nil}}}},
		"others": []any{int64(f), true, []any(nil), map[string]any(nil), map[string]any{}, []string{s}, uint64(math.MaxUint64)},
		"z":      s,
	}} {
		got, err := YAML(v)
		// The library's parser refuses keys of over 1024 characters.
		if want, libraryErr := libraryYAML(v); libraryErr == nil {
			require.NoError(t, err)
			require.Equal(t, string(want), string(got), "%q, %v", s, f)
		}
	}
}

func FuzzYAMLEqualsLibrary(f *testing.F) {
	f.Add("a: b\n c", 1e21)
	f.Add(strings.Repeat("word ", 40)+"'", 0.5)
	f.Fuzz(requireEqualsLibrary)
}

func TestYAMLEqualsLibrary(t *testing.T) {
	pieces := []string{
		" ", " ", "  ", "\n", "\n", "\r", "\t", "\u2028", "\u0085", "\u00a0", "\ufeff", "\uffff", "\xff", "\x00", "\x7f", "ä", "😀",
		"'", `"`, `\`, ":", "#", "-", "?", "---", "...", "[", ",", "<<", "~", "null", "y", "Off", ".inf", "+", ".", "_", "e", "e999",
		"0", "1", "59", "0x", "0b", "0o", "18446744073709551615", "2027-01-08", "T21:36:03Z", "t1:2:3+01:00", " 21:36:03.5",
		"word", strings.Repeat("long", 19), strings.Repeat("some words ", 9),
	}
	numbers := []float64{0, math.Copysign(0, -1), 1, -1.5, 1e6, 1234567.5, 1e-7, 1e19, -1e19, 1e20, 1e21, math.NaN()}
	random := rand.New(rand.NewPCG(1, 1))
	for i := range 10_000 {
		var s strings.Builder
		for range random.IntN(1 + i%8) {
			s.WriteString(pieces[random.IntN(len(pieces))])
		}
		requireEqualsLibrary(t, s.String(), numbers[i%len(numbers)])
	}
}

func TestYAMLAllocatesLittle(t *testing.T) {
	items := make([]any, 20_000)
	for i := range items {
		items[i] = map[string]any{"name": fmt.Sprint("item-", i), "port": int64(i), "tags": []any{"a", "b"}}
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	text, err := YAML(items)
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*len(text)))
}

func TestTruncatedYAML(t *testing.T) {
	const maxBytes = 100_000
	for _, v := range []any{make([]any, 10_000), strings.Repeat("a\n", 10_000), strings.Repeat("\t ", 10_000)} {
		for range 100 {
			v = map[string]any{"a": v}
		}
		whole, err := YAML(v)
		require.NoError(t, err)
		text, isTruncated, err := TruncatedYAML(v, maxBytes)
		require.NoError(t, err)
		require.True(t, isTruncated)
		require.InDelta(t, maxBytes, len(text), 500)
		require.Equal(t, whole[:maxBytes], text[:maxBytes])
	}
}
