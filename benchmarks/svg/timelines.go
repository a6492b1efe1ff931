package svg

// Curve has a row of values for each of its Minutes.
type Curve struct {
	Color   string
	Minutes []float64
	Rows    [][]float64
}

// Timelines returns a file with a chart for each column of the curves' rows.
func Timelines(title string, columns []string, curves ...Curve) []byte {
	const (
		abreast = 3
		width   = 300.0
		height  = 190.0
	)
	canvas := Canvas{Width: abreast * width, Height: height * float64((len(columns)+abreast-1)/abreast)}
	for n, column := range columns {
		var minutes, values []float64
		for _, c := range curves {
			for i, row := range c.Rows {
				minutes = append(minutes, c.Minutes[i])
				values = append(values, row[n])
			}
		}
		left := width*float64(n%abreast) + 50
		top := height*float64(n/abreast) + 30
		right := left + width - 65
		bottom := top + height - 60
		x := NewScale(minutes, left, right, Linear)
		y := NewScale(values, bottom, top, Linear)
		canvas.Text(left, top-10, "start", "", column+", by minute")
		canvas.XAxis(x, 7, top, bottom)
		canvas.YAxis(y, 6, left, right)
		for _, c := range curves {
			var points [][2]float64
			for i, row := range c.Rows {
				points = append(points, [2]float64{x.At(c.Minutes[i]), y.At(row[n])})
			}
			canvas.Path(points, c.Color)
		}
	}
	return canvas.File(title)
}
