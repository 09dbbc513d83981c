"""Writes two CSV files of synthetic hospital stays, for training and for testing. No patient is real."""

import csv
import math
import random

HOSPITALS = ["university"] * 5 + ["city"] * 3 + ["rural"]


def write_stays(name: str, patients: range) -> None:
    """Write one to three stays for each patient."""
    generator = random.Random(name)
    with open(name, "w", newline="") as file:
        table = csv.writer(file)
        table.writerow(["patient_id", "hospital", "age", "creatinine", "ward", "readmitted"])
        for patient in patients:
            hospital = HOSPITALS[patient % len(HOSPITALS)]
            age = round(generator.gauss(65, 14))
            for _ in range(generator.randint(1, 3)):
                creatinine = round(generator.lognormvariate(0, 0.4), 2)
                ward = generator.choice(["cardiology", "medicine", "surgery"])
                log_odds = 0.07 * (age - 65) + 2 * math.log(creatinine) + (ward == "cardiology") - 1.5
                is_readmitted = generator.random() < 1 / (1 + math.exp(-log_odds))
                measured = creatinine if generator.random() < 0.9 else ""
                table.writerow(
                    [f"P{patient}", hospital, age, measured, ward, "yes" if is_readmitted else "no"]
                )


write_stays("stays.csv", range(900))
write_stays("test.csv", range(900, 1200))
