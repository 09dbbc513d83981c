"""Demand forecasting among retailers, after the use case that FLock describes."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import date
from pathlib import Path

import numpy as np

from examples.common.datasets import Row, read_rows, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent


def read_sales(path: Path) -> list[Row]:
    """Read a table of `date`, `store`, `item` and `sales`, and return one series per store and item."""

    def parse(row: Row) -> tuple[int, int, int, float]:
        return (
            int(row["store"]),
            int(row["item"]),
            date.fromisoformat(row["date"]).toordinal(),
            float(row["sales"]),
        )

    series: defaultdict[tuple[int, int], dict[int, float]] = defaultdict(dict)
    for store, item, day, sales in read_rows(path, parse):
        series[store, item][day] = sales
    return [
        {
            "store": f"store-{store}",
            "group": item,
            "sales": [days.get(day) for day in range(min(days), max(days) + 1)],
        }
        for (store, item), days in series.items()
    ]


def generate_sales(store: int, item: int, days: int = 120) -> Row:
    """Draw Poisson sales with a weekly pattern and a drifting level."""
    generator = np.random.RandomState([store, item])
    weekly = np.resize(generator.normal(0, 0.2, 7), days)
    drift = generator.normal(0, 0.015, days).cumsum()
    sales = generator.poisson(generator.uniform(15, 90) * np.exp(weekly + drift))
    return {"store": f"store-{store}", "group": item, "sales": sales.tolist()}


def run(options: Options) -> Iterator[Result]:
    """Forecast the sales of unseen items a week ahead. Without --data, the sales are generated."""
    if options.data:
        rows = read_sales(options.data)
    else:
        rows = [generate_sales(store, item) for store in range(1, 5) for item in range(50)]
    train, test = split(rows, 0.4)
    # A store holds out only about three items, too few for the default groups of five.
    trained = options.simulate(
        options.load_task(HERE / "task.toml"), train, site_column="store", policy={"min_group_records": 1}
    )
    yield Comparison("RMSE in units sold", trained.evaluate(test), "rmse")


if __name__ == "__main__":
    run_experiment(HERE.name, run, needs_data=False)
