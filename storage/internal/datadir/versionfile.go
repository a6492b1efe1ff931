package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// The file VERSION records the format level of a data directory, so that an older binary can refuse to open the
// directory. Each member updates the file before the cluster starts writing a newer format (see formats.go).

// maxVersionBytes limits the size of the VERSION file, which is typically about 1,000 bytes.
const maxVersionBytes = 1 << 16

// versionFile is the content of VERSION.
type versionFile struct {
	format    group.Formats
	identity  identity.Identity
	createdBy string
}

// versionJSON is the encoding of VERSION, with hexadecimal IDs. It is part of the file format, and should not be
// changed. Every future format must keep "format" and "created_by", which older binaries read.
type versionJSON struct {
	Format    group.Formats `json:"format"`
	ClusterID string        `json:"cluster_id"`
	MemberID  string        `json:"member_id"`
	Name      string        `json:"name"`
	CreatedBy string        `json:"created_by"`
	// Routes is the mapping of keys to raft groups: a route.Table in text form.
	Routes string `json:"routes"`
	Joined bool   `json:"joined"`
	// Voters lists the cluster's initial members. It is empty if this member joined an existing cluster.
	Voters []voterJSON `json:"voters"`
	// CRC32C is the checksum of this JSON object, in hexadecimal. It is computed with this field set to "".
	CRC32C string `json:"crc32c"`
}

type voterJSON struct {
	ID       string   `json:"id"`
	Name     string   `json:"name"`
	PeerURLs []string `json:"peer_urls"`
}

func (j versionJSON) encode() []byte {
	b, err := json.MarshalIndent(j, "", "  ")
	if err != nil {
		panic(err) // Strings, numbers and bools always encode.
	}
	return append(b, '\n')
}

func (j versionJSON) checksum() string {
	j.CRC32C = ""
	return fmt.Sprintf("%08x", crc32.Checksum(j.encode(), crc32.MakeTable(crc32.Castagnoli)))
}

func (v *versionFile) encode() []byte {
	j := versionJSON{
		Format:    v.format,
		ClusterID: identity.FormatID(v.identity.ClusterID),
		MemberID:  identity.FormatID(v.identity.MemberID),
		Name:      v.identity.Name,
		CreatedBy: v.createdBy,
		Routes:    v.identity.Routes,
		Joined:    v.identity.Joined,
		Voters:    []voterJSON{},
	}
	for _, m := range v.identity.Voters {
		j.Voters = append(j.Voters, voterJSON{identity.FormatID(m.ID), m.Name, m.PeerURLs})
	}
	j.CRC32C = j.checksum()
	return j.encode()
}

var errNewerFormat = errors.New("the data was written by a newer Pebbledash")

// decodeVersion parses the VERSION file. It refuses formats above maxFormat.
func decodeVersion(content []byte, maxFormat group.Formats) (*versionFile, error) {
	if len(content) > maxVersionBytes {
		return nil, fmt.Errorf("the file exceeds the size limit of %d bytes", maxVersionBytes)
	}
	var head struct {
		Format    group.Formats `json:"format"`
		CreatedBy string        `json:"created_by"`
	}
	if err := json.Unmarshal(content, &head); err != nil {
		return nil, err
	}
	if head.Format > maxFormat {
		return nil, fmt.Errorf("%w (got format level %d, want at most %d; the directory was created by version %q)",
			errNewerFormat, head.Format, maxFormat, head.CreatedBy)
	}
	if head.Format < 1 {
		return nil, fmt.Errorf("the file has the invalid format level %d", head.Format)
	}

	var j versionJSON
	dec := json.NewDecoder(bytes.NewReader(content))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&j); err != nil {
		return nil, err
	}
	if want := j.checksum(); j.CRC32C != want {
		return nil, fmt.Errorf("the file's checksum is wrong: stored %q, computed %q", j.CRC32C, want)
	}
	id, err := j.identity()
	if err != nil {
		return nil, err
	}
	return &versionFile{format: j.Format, identity: id, createdBy: j.CreatedBy}, nil
}

// levelOfChecksum returns the format level up to maxFormat that the checksum of a VERSION file fits, if any.
func levelOfChecksum(content []byte, maxFormat group.Formats) (group.Formats, bool) {
	var j versionJSON
	_ = json.Unmarshal(content, &j) // After an error, no checksum fits.
	for j.Format = group.FirstFormats; j.Format <= maxFormat; j.Format++ {
		if j.CRC32C == j.checksum() {
			return j.Format, true
		}
	}
	return 0, false
}

func (j versionJSON) identity() (identity.Identity, error) {
	id := identity.Identity{Name: j.Name, Routes: j.Routes, Joined: j.Joined}
	var err error
	if id.ClusterID, err = identity.ParseID(j.ClusterID); err != nil {
		return identity.Identity{}, err
	}
	if id.MemberID, err = identity.ParseID(j.MemberID); err != nil {
		return identity.Identity{}, err
	}
	for _, v := range j.Voters {
		n, err := identity.ParseID(v.ID)
		if err != nil {
			return identity.Identity{}, err
		}
		id.Voters = append(id.Voters, identity.InitialMember{ID: n, Name: v.Name, PeerURLs: v.PeerURLs})
	}
	return id, id.Check()
}

func (d *Dir) readVersion() (*versionFile, error) {
	content, err := d.ReadFile(versionName)
	if err != nil {
		return nil, engine.Damaged(d.Path(versionName), err)
	}
	v, err := decodeVersion(content, d.maxFormats)
	if errors.Is(err, errNewerFormat) {
		remedy := "upgrade the binary"
		if level, ok := levelOfChecksum(content, d.maxFormats); ok {
			remedy += fmt.Sprintf("; if no newer one has run here, %s is damaged: set its format to %d", versionName, level)
		}
		return nil, fmt.Errorf("refusing to open data directory %s: %w; %s", d.dir, err, remedy)
	}
	if err != nil {
		return nil, engine.Damaged(d.Path(versionName), err)
	}
	return v, nil
}
