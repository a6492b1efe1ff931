package record

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
)

// Suffix is the extension of a record file. A .txt file with the same base name holds the printed results.
const Suffix = ".jsonl"

// File holds the results of one benchmark run.
type File struct {
	// Name is the file's name, without Suffix.
	Name string `json:"-"`
	// Mode is the name of the benchmark, such as "quick" or "compare".
	Mode string `json:"mode"`
	// Last is the name of the last server in the run. That server is the baseline for the printed ratios.
	Last string `json:"last"`
	// About describes the run: its time, its machine, and the versions of the programs.
	About [][2]string `json:"about"`
	Rows  []Row       `json:"-"`
}

// Row holds one server's measurements for one row of a table of benchmark results.
type Row struct {
	Sheet string `json:"sheet"`
	Title string `json:"title"`
	// First is the title of the table's first column.
	First string `json:"first"`
	// Row is the label in the first column.
	Row  string `json:"row"`
	Peer string `json:"peer"`
	// Values maps each column's title to its measurements, one for each repetition.
	Values Values `json:"values"`
}

// Values maps a column's title to its measurements. A missing measurement is NaN in memory, and null in JSON.
type Values map[string][]float64

// MarshalJSON writes null for values that JSON cannot represent.
func (v Values) MarshalJSON() ([]byte, error) {
	out := map[string][]*float64{}
	for name, xs := range v {
		out[name] = make([]*float64, len(xs))
		for i, x := range xs {
			if !math.IsNaN(x) && !math.IsInf(x, 0) {
				out[name][i] = &x
			}
		}
	}
	return json.Marshal(out)
}

// UnmarshalJSON reverses MarshalJSON.
func (v *Values) UnmarshalJSON(text []byte) error {
	var in map[string][]*float64
	if err := json.Unmarshal(text, &in); err != nil {
		return err
	}
	*v = Values{}
	for name, xs := range in {
		for _, x := range xs {
			if x == nil {
				nan := math.NaN()
				x = &nan
			}
			(*v)[name] = append((*v)[name], *x)
		}
	}
	return nil
}

// Write writes f to w as lines of JSON.
func (f *File) Write(w io.Writer) error {
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	if err := out.Encode(f); err != nil {
		return err
	}
	for _, r := range f.Rows {
		if err := out.Encode(r); err != nil {
			return err
		}
	}
	return nil
}

// maxLineBytes is the maximum length of a line in a record file.
const maxLineBytes = 1 << 20

// Read parses a record file from r.
func Read(name string, r io.Reader) (*File, error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	f := &File{Name: name}
	for n := 0; lines.Scan(); n++ {
		if n == 0 {
			if err := json.Unmarshal(lines.Bytes(), f); err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			continue
		}
		var row Row
		if err := json.Unmarshal(lines.Bytes(), &row); err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", name, n+1, err)
		}
		f.Rows = append(f.Rows, row)
	}
	return f, lines.Err()
}

// ReadDir reads all record files in dir, in the order of their names. So "failover" comes after "failover-5".
func ReadDir(dir string) ([]*File, error) {
	names, err := filepath.Glob(filepath.Join(dir, "*"+Suffix))
	if err != nil {
		return nil, err
	}
	var files []*File
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		f, err := Read(strings.TrimSuffix(filepath.Base(name), Suffix), bytes.NewReader(text))
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}
