"""Random JSON numbers, many of which a double would write differently."""


def random_number_text(rng):
    def digits(longest):
        return "".join(rng.choices("0001234567899", k=rng.randint(1, longest)))

    whole = rng.choice(["", "-"]) + str(int(digits(rng.choice([1, 9, 20]))))
    fraction = f".{digits(rng.choice([2, 8, 20]))}" if rng.random() < 0.8 else ""
    exponent = rng.choice("eE") + rng.choice(["", "+", "-"]) + digits(2)
    return whole + fraction + (exponent if rng.random() < 0.15 else "")
