package console

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

// TestCompare rebuilds both versions from a diff, in both the unified and the side-by-side view. It checks the lines,
// their numbers and the amount of context.
func TestCompare(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for round := range 300 {
		length := []int{0, 1, 5, 40, 2000}[round%5]
		var a, b []string
		for i := range length {
			text := fmt.Sprint("@@ ", i%[]int{50, 1500}[round%2])
			if random.IntN(20) != 0 {
				a = append(a, text)
			}
			if random.IntN(20) != 0 {
				b = append(b, text)
			}
		}
		for _, sideBySide := range []bool{true, false} {
			p := diffPage{SideBySide: sideBySide}
			p.compare(a, b)
			before := make([]string, len(a))
			after := make([]string, len(b))
			copy(before, a)
			copy(after, b)
			var left, right []string // the lines that the diff leaves out
			for _, l := range p.Lines {
				if l.BeforeLine > 0 {
					require.Equal(t, a[l.BeforeLine-1], l.Before)
					before[l.BeforeLine-1] = "\x00"
				}
				if l.AfterLine > 0 {
					require.Equal(t, b[l.AfterLine-1], l.After)
					after[l.AfterLine-1] = "\x00"
				}
			}
			for _, text := range before {
				if text != "\x00" {
					left = append(left, text)
				}
			}
			for _, text := range after {
				if text != "\x00" {
					right = append(right, text)
				}
			}
			require.Equal(t, left, right, "%s\n\n%s", strings.Join(a, " "), strings.Join(b, " "))
		}
	}

	var p diffPage
	var long []string
	for i := range 100_000 {
		long = append(long, fmt.Sprint(i))
	}
	changed := append([]string(nil), long...)
	changed[50_000] = "y"
	changed[50_007] = "y" // Its context touches that of the first.
	changed[90_000] = "z"
	p.compare(long, changed)
	const diffContext = 3
	require.Len(t, p.Lines, 3*(2*diffContext+2)+1, "three changes and one gap")
	require.Equal(t, line{Kind: removed, Before: "50000", BeforeLine: 50_001}, p.Lines[diffContext])
}

// The page warns if the versions differ in a field of a newer Kubernetes, which the diff cannot show.
func TestDiffOfUnknownField(t *testing.T) {
	c := &console{prefix: "/registry", Config: Config{Planes: route.NewPlanes("/registry"), Clock: clock.NewManual(time.Unix(1, 0))}}
	layout, err := c.parse("diff")
	require.NoError(t, err)
	for _, kind := range []string{"ConfigMap", "Novelty"} {
		version := func(text string) *historypb.Version {
			raw := protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), text)
			value, err := (&runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v1", Kind: kind}, Raw: raw}).Marshal()
			require.NoError(t, err)
			return &historypb.Version{Value: append([]byte("k8s\x00"), value...)}
		}
		for text, warns := range map[string]bool{"old": false, "new": true} {
			p := diffPage{Before: version("old"), After: version(text), Head: &historypb.Head{}}
			p.compare(c.linesOf(&p))
			var html strings.Builder
			require.NoError(t, layout.ExecuteTemplate(&html, "content", p))
			require.Equal(t, warns, strings.Contains(html.String(), "may differ in fields"), "%s, %s", kind, text)
		}
	}
}

func TestLongDiffIsTruncated(t *testing.T) {
	var p diffPage
	lines := p.split(strings.Repeat("a\n", maxComparedLines))
	require.Len(t, lines, maxComparedLines)
	require.False(t, p.TruncatedYAML)
	require.Len(t, p.split(strings.Repeat("a\n", maxComparedLines+1)), maxComparedLines)
	require.True(t, p.TruncatedYAML)
	p.compare(nil, lines)
	require.Len(t, p.Lines, maxDiffRows)
	require.True(t, p.HasMoreRows)
}
